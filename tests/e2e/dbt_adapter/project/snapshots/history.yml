snapshots:
  - name: history
    relation: source('shop', 'orders')
    config: {unique_key: [id, region], strategy: check, check_cols: all, hard_deletes: new_record}
