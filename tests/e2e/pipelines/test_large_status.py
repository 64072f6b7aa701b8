"""The command line reads a status that exceeds gRPC's default limit of 4 MiB."""

from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from google.protobuf.wrappers_pb2 import BytesValue


@pytest.mark.core
def test_a_list_counts_60000_tables(cli):
    # `Pipeline.tables` is field 6, and the names and `ListPipelinesResponse.pipelines` are field 1.
    table = BytesValue(value=b"t" * 100).SerializeToString()
    pipeline = (bytes([6 << 3 | 2, len(table)]) + table) * 60_000
    method = grpc.unary_unary_rpc_method_handler(lambda *_: BytesValue(value=pipeline).SerializeToString())
    service = grpc.method_handlers_generic_handler("tidegate.v1.PipelineService", {"ListPipelines": method})
    server = grpc.server(ThreadPoolExecutor(1), handlers=[service])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        assert cli.json("--endpoint", f"http://127.0.0.1:{port}", "pipeline", "list")[0]["tables"] == 60_000
    finally:
        server.stop(None)
