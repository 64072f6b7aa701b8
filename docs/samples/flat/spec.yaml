name: customers
schema:
  - {name: id, type: long}
  - {name: name, type: string}
  - {name: city, type: string}
  - {name: operation, type: string}
  - {name: updated_at, type: timestamp}
keys: [id]
sequence_by: updated_at
apply_as_deletes: operation = 'D'
except_column_list: [operation, updated_at]
