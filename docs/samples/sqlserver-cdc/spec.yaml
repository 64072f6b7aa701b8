name: customers
schema:
  - {name: id, type: long}
  - {name: name, type: string}
  - {name: city, type: string}
keys: [id]
source:
  format: sqlserver-cdc
