# The table of `tidegate demo --cluster`. Exported rows have revision 0, so every change wins over them.
name: orders
schema:
  - {name: order_id, type: long}
  - {name: store_id, type: long}
  - {name: cents, type: long}
  - {name: revision, type: long}
  - {name: op, type: string}
keys: [order_id]
sequence_by: revision
apply_as_deletes: "op = 'delete'"
except_column_list: [op]
