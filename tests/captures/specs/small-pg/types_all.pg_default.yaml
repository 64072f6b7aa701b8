name: types_all
schema:
  - {name: id, type: string}
  - {name: c_bool, type: boolean}
  - {name: c_i2, type: short}
  - {name: c_i4, type: integer}
  - {name: c_i8, type: long}
  - {name: c_f4, type: float}
  - {name: c_f8, type: double}
  - {name: c_num, type: string}
  - {name: c_num38, type: "decimal(38,10)"}
  - {name: c_num5_0, type: "decimal(5,0)"}
  - {name: c_money, type: "decimal(19,2)"}
  - {name: c_char, type: string}
  - {name: c_vc, type: string}
  - {name: c_text, type: string}
  - {name: c_citext, type: string}
  - {name: c_name, type: string}
  - {name: c_bytea, type: binary}
  - {name: c_bit1, type: boolean}
  - {name: c_bit8, type: binary}
  - {name: c_vbit, type: binary}
  - {name: c_date, type: date}
  - {name: c_time, type: string}
  - {name: c_time3, type: string}
  - {name: c_timetz, type: string}
  - {name: c_ts, type: timestamp_ntz}
  - {name: c_ts0, type: timestamp_ntz}
  - {name: c_ts3, type: timestamp_ntz}
  - {name: c_tstz, type: timestamp}
  - {name: c_intv, type: long}
  - {name: c_json, type: string}
  - {name: c_jsonb, type: string}
  - {name: c_xml, type: string}
  - {name: c_hstore, type: string}
  - {name: c_ltree, type: string}
  - {name: c_mood, type: string}
  - {name: c_addr, type: string}
  - {name: c_dom, type: integer}
  - {name: c_uuid, type: string}
  - {name: a_int, type: "array<integer>"}
  - {name: a_text, type: "array<string>"}
  - {name: a_num, type: "array<decimal(8,2)>"}
  - {name: a_ts, type: "array<timestamp>"}
  - {name: a_2d, type: "array<integer>"}
  - {name: a_uuid, type: "array<string>"}
  - {name: a_mood, type: "array<string>"}
  - {name: c_point, type: "struct<x:double,y:double,wkb:binary,srid:integer>"}
  - {name: c_inet, type: string}
  - {name: c_cidr, type: string}
  - {name: c_mac, type: string}
  - {name: c_i4r, type: string}
  - {name: c_numr, type: string}
  - {name: c_tstzr, type: string}
  - {name: c_dr, type: string}
  - {name: c_tsv, type: string}
  - {name: c_oid, type: long}
  - {name: g_len, type: integer}
keys: [id]
# One row has dates before the year 1.
on_unrepresentable: "null"
change_data_feed: true
source:
  format: debezium
  table: shop.types_all
