# The same events as SCD type 2: one row per version of a customer.
name: customers_history
schema:
  - {name: customer_id, type: string}
  - {name: name, type: string}
  - {name: city, type: string}
  - {name: tier, type: string}
  - {name: updated_at, type: timestamp}
  - {name: _cdc_operation, type: string}
keys: [customer_id]
sequence_by: updated_at
apply_as_deletes: "_cdc_operation = 'D'"
except_column_list: [_cdc_operation, updated_at]
stored_as_scd_type: 2
