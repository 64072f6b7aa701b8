name: customers
schema:
  - {name: id, type: long}
  - {name: name, type: string}
  - {name: city, type: string}
keys: [id]
source:
  format: dms
  commit_time_column: commit_time
  change_seq_column: change_seq
