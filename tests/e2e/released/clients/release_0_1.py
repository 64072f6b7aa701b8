"""Written for release 0.1.0, which had no Python package: Arrow Flight, on the existing table `towns`."""

import json
import sys

import pyarrow as pa
from pyarrow import flight

events = pa.record_batch({"id": [1, 2, 1], "seq": [2, 1, 1], "town": ["Goa", "Agra", "Pune"]})

with flight.connect(sys.argv[1].replace("http://", "grpc://")) as client:
    writer, reader = client.do_put(flight.FlightDescriptor.for_path("towns"), events.schema)
    writer.write_with_metadata(events, json.dumps({"batch_id": "day-1", "rows": 3}).encode())
    writer.done_writing()
    while (answer := reader.read()) is not None:
        last = json.loads(answer.to_pybytes())
    writer.close()
    print(last["result"]["version"], last["result"]["events"])

    ticket = {"read": {"table": "towns", "order": True}}
    print(client.do_get(flight.Ticket(json.dumps(ticket))).read_all()["town"].to_pylist())
    ticket = {"changes": {"table": "towns", "from_version": 0}}
    print(client.do_get(flight.Ticket(json.dumps(ticket))).read_all()["_change_type"].to_pylist())
