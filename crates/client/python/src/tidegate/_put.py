"""The messages of Flight's `DoPut`.

Uploads use grpcio because pyarrow cannot cancel a `DoPut`, so it could neither return before the commit nor be
interrupted.
"""

from collections.abc import Iterable, Iterator
from typing import Any

import pyarrow as pa
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from pyarrow import flight

METHOD = "/arrow.flight.protocol.FlightService/DoPut"


def _message_class(name: str, **numbers: int) -> Any:
    fields = [{"name": field, "number": number, "type": "TYPE_BYTES"} for field, number in numbers.items()]
    file = descriptor_pb2.FileDescriptorProto(name=name, message_type=[{"name": name, "field": fields}])
    descriptor = descriptor_pool.DescriptorPool().AddSerializedFile(file.SerializeToString())
    return message_factory.GetMessageClass(descriptor.message_types_by_name[name])


FlightData = _message_class("FlightData", flight_descriptor=1, data_header=2, app_metadata=3, data_body=1000)
PutResult = _message_class("PutResult", app_metadata=1)


def messages(table: str, request: bytes, schema: pa.Schema, batches: Iterable[pa.RecordBatch]) -> Iterator[Any]:
    """Encodes batches that have no dictionary columns."""
    yield FlightData(
        flight_descriptor=flight.FlightDescriptor.for_path(table).serialize(),
        data_header=pa.ipc.read_message(schema.serialize()).metadata.to_pybytes(),
        app_metadata=request,
    )
    for batch in batches:
        message = pa.ipc.read_message(batch.serialize())
        yield FlightData(data_header=message.metadata.to_pybytes(), data_body=message.body.to_pybytes())
