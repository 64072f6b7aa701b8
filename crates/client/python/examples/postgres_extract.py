"""Copies the changed rows of PostgreSQL's `customers` table. Needs adbc-driver-postgresql.

Usage: TIDEGATE_ENDPOINT=http://HOST:7420 python postgres_extract.py postgresql://USER@HOST/DATABASE
"""

import sys

import tidegate
from adbc_driver_postgresql import dbapi

SPEC = {
    "name": "customers",
    "keys": ["id"],
    "sequence_by": "updated_at",
    "apply_as_deletes": "deleted",
    "except_column_list": ["deleted"],
}
# The overlap catches transactions that committed after a later `updated_at` had been read.
QUERY = "SELECT * FROM customers WHERE updated_at >= $1::timestamptz - interval '5 minutes'"

with tidegate.connect() as lake, dbapi.connect(sys.argv[1]) as database, database.cursor() as cursor:
    lake.create_table(SPEC, exist_ok=True)
    cursor.execute(QUERY, [lake.describe("customers").watermark or "-infinity"])
    result = lake.apply("customers", cursor.fetch_record_batch())
    print(f"{result.events} events, version {result.version}, watermark {result.watermark}")
