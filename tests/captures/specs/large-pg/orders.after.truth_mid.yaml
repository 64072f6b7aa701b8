# The source gave amount four places, and added channel with a default.
name: orders
schema:
  - {name: id, type: long}
  - {name: cust_id, type: integer}
  - {name: status, type: string}
  - {name: amount, type: "decimal(16,4)", scale: 4}
  - {name: placed_at, type: timestamp}
  - {name: note, type: string}
  - {name: channel, type: string, default: web}
keys: [id]
change_data_feed: true
absent_fields: keep
source:
  format: debezium
  table: public.orders
