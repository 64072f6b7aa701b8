name: shop
profile: shop
models:
  +materialized: materialized_view
  +persist_docs: {relation: true, columns: true}
