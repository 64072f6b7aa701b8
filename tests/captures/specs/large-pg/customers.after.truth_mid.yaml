# The source renamed city to town.
name: customers
schema:
  - {name: id, type: integer}
  - {name: email, type: string}
  - {name: name, type: string}
  - {name: town, type: string}
  - {name: tier, type: short}
  - {name: balance, type: "decimal(14,2)", scale: 2}
  - {name: updated_at, type: timestamp}
  - {name: loyalty, type: integer}
keys: [id]
change_data_feed: true
absent_fields: keep
source:
  format: debezium
  table: public.customers
renamed_columns: {city: town}
