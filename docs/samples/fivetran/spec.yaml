name: customers
schema:
  - {name: id, type: long}
  - {name: name, type: string}
  - {name: city, type: string}
  - {name: _fivetran_deleted, type: boolean}
  - {name: _fivetran_synced, type: timestamp}
keys: [id]
sequence_by: _fivetran_synced
apply_as_deletes: _fivetran_deleted
except_column_list: [_fivetran_synced, _fivetran_deleted]
