# The pipeline of `tidegate demo --serve`. Each directory under the path feeds one table.
name: shop
source: {format: flat, path: $LANDING, settle: 0s}
trigger: {interval: 1s}
defaults:
  sequence_by: updated_at
  on_invalid: quarantine
  apply_as_deletes: "op = 'delete'"
  except_column_list: [op]
tables:
  - match: orders
    name: shop.orders
    keys: [order_id]
    schema:
      - {name: order_id, type: long}
      - {name: customer_id, type: long}
      - {name: status, type: string}
      - {name: total, type: "decimal(10,2)"}
      - {name: updated_at, type: timestamp}
      - {name: op, type: string}
  - match: payments
    name: shop.payments
    keys: [payment_id]
    schema:
      - {name: payment_id, type: long}
      - {name: order_id, type: long}
      - {name: method, type: string}
      - {name: amount, type: "decimal(10,2)"}
      - {name: updated_at, type: timestamp}
      - {name: op, type: string}
  - match: customers
    name: shop.customers
    keys: [customer_id]
    schema:
      - {name: customer_id, type: long}
      - {name: city, type: string}
      - {name: tier, type: string}
      - {name: updated_at, type: timestamp}
      - {name: op, type: string}
  - match: inventory
    name: shop.inventory
    keys: [product_id]
    schema:
      - {name: product_id, type: long}
      - {name: warehouse, type: string}
      - {name: in_stock, type: long}
      - {name: updated_at, type: timestamp}
      - {name: op, type: string}
