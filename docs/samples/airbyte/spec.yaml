name: customers
schema:
  - {name: id, type: long}
  - {name: name, type: string}
  - {name: city, type: string}
  - {name: _ab_cdc_lsn, type: long}
  - {name: _ab_cdc_deleted_at, type: string}
  - {name: _airbyte_extracted_at, type: timestamp}
keys: [id]
sequence_by: [_ab_cdc_lsn, _airbyte_extracted_at]
apply_as_deletes: _ab_cdc_deleted_at IS NOT NULL
except_column_list: [_ab_cdc_lsn, _ab_cdc_deleted_at, _airbyte_extracted_at]
