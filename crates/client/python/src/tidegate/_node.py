"""Single attempts at gRPC and Flight calls to one node.

Message types come from server reflection, so the package has no generated code that ties it to a protobuf version.
"""

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import grpc
import pyarrow as pa
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_reflection.v1alpha import reflection_pb2, reflection_pb2_grpc
from pyarrow import flight

from . import _put
from ._errors import TidegateError, from_status

# During a retry: when the first attempt began. The node then returns a job that was cancelled since, not a new one.
FIRST_ATTEMPT: ContextVar[float | None] = ContextVar("first_attempt", default=None)

# Buffers start anywhere in a gRPC message, and engines such as DuckDB warn of each one that is not aligned. PyArrow can
# align them since version 21, and Superset requires an earlier one.
ALIGNED = pa.ipc.IpcReadOptions(ensure_alignment=pa.ipc.Alignment.At64Byte) if hasattr(pa.ipc, "Alignment") else None

_DETAILS = "grpc-status-details-bin"
_CHANNEL_OPTIONS = [
    ("grpc.max_receive_message_length", -1),
    ("grpc.max_metadata_size", 64 << 10),
    # Detect a frozen or partitioned node during a long call.
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 20_000),
    ("grpc.http2.ping_timeout_ms", 20_000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.max_reconnect_backoff_ms", 1_000),
]
_FLIGHT_STATUSES = {
    flight.FlightCancelledError: "CANCELLED",
    flight.FlightTimedOutError: "DEADLINE_EXCEEDED",
    flight.FlightUnauthenticatedError: "UNAUTHENTICATED",
    flight.FlightUnauthorizedError: "PERMISSION_DENIED",
    flight.FlightUnavailableError: "UNAVAILABLE",
    pa.ArrowInvalid: "INVALID_ARGUMENT",
    pa.ArrowNotImplementedError: "UNIMPLEMENTED",
}


@dataclass(frozen=True)
class Credentials:
    """A bearer token and PEM data. The token file is read for each call, so that it can be rotated."""

    token: str | None = field(default=None, repr=False)
    token_file: Path | None = None
    ca_cert: bytes | None = None
    client_certificate: bytes | None = None
    client_key: bytes | None = field(default=None, repr=False)

    def headers(self) -> list[tuple[str, str]]:
        token = (self.token_file.read_text() if self.token_file else self.token or "").strip()
        if not (token.isascii() and token.isprintable()):
            raise ValueError("invalid token: expected one line of ASCII text")
        return [("authorization", f"Bearer {token}")] if token else []


class _Trailers(flight.ClientMiddleware):  # type: ignore[misc]
    """Keeps a call's status details, which pyarrow drops for most status codes."""

    details = b""

    def received_headers(self, headers: Mapping[str, list[bytes]]) -> None:
        self.details = headers.get(_DETAILS, [self.details])[0]


class _TrailersFactory(flight.ClientMiddlewareFactory):  # type: ignore[misc]
    def __init__(self) -> None:
        self.trailers = _Trailers()

    def start_call(self, info: object) -> _Trailers:
        return self.trailers


class Node:
    """One endpoint. Failed calls raise `TidegateError`."""

    def __init__(self, endpoint: str, credentials: Credentials, timeout: float | None) -> None:
        url = urlsplit(endpoint)
        is_http = url.scheme in ("http", "https") and url.hostname and not url.username and not url.path.strip("/")
        if not is_http and not endpoint.startswith("unix:///"):
            raise ValueError("invalid endpoint: expected http://HOST:PORT or https://HOST:PORT")
        self.endpoint = endpoint
        self.uses_tls = url.scheme == "https"
        self._address = url.netloc if url.port else f"{url.netloc}:{443 if self.uses_tls else 80}"
        self._credentials = credentials
        self._timeout = timeout
        self._methods: dict[str, dict[str, Any]] = {}
        is_loopback = url.hostname in ("127.0.0.1", "::1", "localhost")
        self._options: list[tuple[str, int | str]] = [*_CHANNEL_OPTIONS]
        self._flight_url = f"{'grpc+tls' if self.uses_tls else 'grpc'}://{self._address}"
        if is_http:
            self._options += [("grpc.enable_http_proxy", int(not is_loopback))]
        else:
            self._address, self._flight_url = endpoint, f"grpc+{endpoint}"
            # A path is not a valid authority. One through a descriptor may name another socket later.
            self._options += [("grpc.default_authority", "localhost"), ("grpc.use_local_subchannel_pool", 1)]
        if self.uses_tls:
            pem = credentials.ca_cert, credentials.client_key, credentials.client_certificate
            self._channel = grpc.secure_channel(self._address, grpc.ssl_channel_credentials(*pem), self._options)
        else:
            self._channel = grpc.insecure_channel(self._address, self._options)

    def close(self) -> None:
        self._channel.close()

    def probe(self) -> None:
        """Checks that the node responds, without changing anything."""
        with self._grpc_errors():
            self._reflect(list_services="")

    def call(self, service: str, method: str, /, **fields: Any) -> Any:
        """Makes a unary call. Fields that are None are left unset."""
        with self._grpc_errors():
            descriptor = self._method(f"tidegate.v1.{service}", method)
            request = message_factory.GetMessageClass(descriptor.input_type)
            response = message_factory.GetMessageClass(descriptor.output_type)
            path = f"/tidegate.v1.{service}/{method}"
            stub = self._channel.unary_unary(path, request.SerializeToString, response.FromString)
            message = request(**{name: value for name, value in fields.items() if value is not None})
            headers = self._credentials.headers()
            if (began := FIRST_ATTEMPT.get()) is not None:
                headers = [*headers, ("tidegate-retry-ms", str(int((time.monotonic() - began) * 1000)))]
            return stub(message, timeout=self._timeout, metadata=headers)

    @contextmanager
    def put(self, messages: Iterator[Any]) -> Iterator[Iterator[bytes]]:
        """Starts a `DoPut` and provides the metadata of its responses. Leaving the block ends the call."""
        failures: list[Exception] = []

        def requests() -> Iterator[Any]:
            # gRPC iterates on its own thread, where it would only log an error.
            try:
                yield from messages
            except Exception as error:
                failures.append(error)

        stub = self._channel.stream_stream(_put.METHOD, _put.FlightData.SerializeToString, _put.PutResult.FromString)
        call = stub(requests(), timeout=self._timeout, metadata=self._credentials.headers())
        try:
            with self._grpc_errors():
                yield (response.app_metadata for response in call)
        except TidegateError:
            if failures:
                raise failures[0] from None
            raise
        finally:
            call.cancel()

    @contextmanager
    def flight_call(self) -> Iterator[tuple[flight.FlightClient, flight.FlightCallOptions]]:
        """Provides a Flight client for one call."""
        middleware, credentials = _TrailersFactory(), self._credentials
        headers = [(name.encode(), value.encode()) for name, value in credentials.headers()]
        try:
            with flight.FlightClient(
                self._flight_url,
                tls_root_certs=credentials.ca_cert,
                cert_chain=credentials.client_certificate,
                private_key=credentials.client_key,
                middleware=[middleware],
                generic_options=self._options,
            ) as client:
                yield client, flight.FlightCallOptions(timeout=self._timeout, headers=headers, read_options=ALIGNED)
        except (flight.FlightError, pa.ArrowException) as error:
            status = _FLIGHT_STATUSES.get(type(error), "UNKNOWN")
            raise from_status(self.endpoint, status, str(error), middleware.trailers.details) from None

    @contextmanager
    def _grpc_errors(self) -> Iterator[None]:
        try:
            yield
        except grpc.RpcError as error:
            details = dict(error.trailing_metadata() or ()).get(_DETAILS, b"")
            raise from_status(self.endpoint, error.code().name, error.details(), details) from None

    def _method(self, service: str, name: str) -> Any:
        # A method that was missing may have arrived with an upgrade of the node.
        if name not in self._methods.get(service, {}):
            self._methods[service] = self._load_methods(service)
        if name not in (methods := self._methods[service]):
            message = f"{self.endpoint} does not support {service}/{name}"
            raise TidegateError("UNSUPPORTED", message, "upgrade the node")
        return methods[name]

    def _load_methods(self, service: str) -> dict[str, Any]:
        pool = descriptor_pool.DescriptorPool()
        try:
            self._load_file(pool, set(), file_containing_symbol=service)
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.NOT_FOUND:
                return {}
            raise
        return {method.name: method for method in pool.FindServiceByName(service).methods}

    def _load_file(self, pool: Any, loaded: set[str], **query: str) -> None:
        files = self._reflect(**query).file_descriptor_response.file_descriptor_proto
        if not files:
            raise TidegateError("UNSUPPORTED", f"{self.endpoint} does not serve the Tidegate API")
        for dependency in descriptor_pb2.FileDescriptorProto.FromString(files[0]).dependency:
            if dependency not in loaded:
                loaded.add(dependency)
                self._load_file(pool, loaded, file_by_filename=dependency)
        pool.AddSerializedFile(files[0])

    def _reflect(self, **query: str) -> Any:
        call = reflection_pb2_grpc.ServerReflectionStub(self._channel).ServerReflectionInfo
        requests = iter([reflection_pb2.ServerReflectionRequest(**query)])
        [response] = call(requests, timeout=self._timeout, metadata=self._credentials.headers())
        return response
