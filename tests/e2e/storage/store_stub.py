"""One bucket in memory that speaks the XML APIs of S3, Google Cloud Storage and Azure, with their documented limits."""

import logging
import re
import threading
import zlib
from urllib.parse import unquote
from xml.sax.saxutils import escape

from werkzeug import Request, Response
from werkzeug.serving import make_server

MODIFIED = "Thu, 01 Jan 2026 00:00:00 GMT"


def xml(**elements: object) -> str:
    return "".join(f"<{name}>{content}</{name}>" for name, content in elements.items())


class StoreStub:
    """`lacks` names the operations that it rejects. `throttled` counts the next deletes that must be retried."""

    def __init__(self) -> None:
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self.objects: dict[str, bytes] = {}
        self.parts: dict[str, bytes] = {}
        self.lacks: set[str] = set()
        self.throttled, self.lock = 0, threading.Lock()
        # It may answer a request instead of the store.
        self.intercept = lambda request: None
        self.server = make_server("127.0.0.1", 0, Request.application(self.handle), threaded=True)
        self.endpoint = f"http://127.0.0.1:{self.server.port}"
        threading.Thread(target=self.server.serve_forever, args=(0.05,), daemon=True).start()

    def handle(self, request: Request) -> Response:
        key, body = request.path[1:].partition("/")[2], request.get_data()
        with self.lock:
            response = self.intercept(request) or self.respond(request, key, body)
            response.headers.extend({"ETag": f'"{zlib.crc32(self.objects.get(key, b""))}"', "Last-Modified": MODIFIED})
        return response

    def respond(self, request: Request, key: str, body: bytes) -> Response:
        query, comp = request.args, request.args.get("comp")
        source = next((unquote(value) for name, value in request.headers if name.endswith("-Copy-Source")), None)
        uses = {
            "batch deletes": "delete" in query or comp == "batch",
            "offsets": "start-after" in query,
            "parts": "uploads" in query,
            "copies": source,
            "ranges": request.range,
        }
        if any(uses.get(name) for name in self.lacks):
            return Response(status=400)
        if uses["batch deletes"]:
            names = re.findall("<Key>(.*?)</Key>", body.decode())
            self.objects = {name: data for name, data in self.objects.items() if name not in names}
            return Response(xml(DeleteResult="".join(xml(Deleted=xml(Key=name)) for name in names)))
        if not key:
            return self.listing(request)
        if uses["parts"]:
            return Response(xml(Result=xml(UploadId="upload")))
        if "partNumber" in query or comp == "block":
            assert key not in self.parts, "only uploads of one part are supported"
            self.parts[key] = body
            return Response()
        if "uploadId" in query or comp == "blocklist":
            self.objects[key] = self.parts.pop(key)
            return Response(xml(Result=xml(Key=escape(key), ETag="tag")))
        if request.method == "PUT":
            is_create = "If-None-Match" in request.headers or request.headers.get("x-goog-if-generation-match") == "0"
            if is_create and key in self.objects:
                return Response(status=409 if "x-ms-version" in request.headers else 412)
            self.objects[key] = self.objects[source[source.index("/root/") + 1 :]] if source else body
            return Response()
        if key not in self.objects:
            return Response(status=404)
        if request.method == "DELETE":
            if self.throttled:
                self.throttled -= 1
                return Response(status=503)
            del self.objects[key]
            return Response(status=204)
        data = self.objects[key]
        if not request.range:
            return Response(data)
        start, end, _ = slice(*request.range.ranges[0]).indices(len(data))
        return Response(data[start:end], 206, {"Content-Range": f"bytes {start}-{end - 1}/{len(data)}"})

    def listing(self, request: Request) -> Response:
        query = request.args
        prefix, is_azure, directories, files = query.get("prefix", ""), "comp" in query, set(), ""
        for key in sorted(self.objects, reverse="order" in self.lacks):
            if not key.startswith(prefix) or key <= query.get("start-after", "") or key < query.get("startFrom", ""):
                continue
            name, slash, _ = key[len(prefix) :].partition("/")
            size = len(self.objects[key])
            if slash and "delimiter" in query:
                directories.add(escape(prefix + name + slash))
            elif is_azure:
                properties = {"Last-Modified": MODIFIED, "Content-Length": size, "Content-Type": "text/plain"}
                files += xml(Blob=xml(Name=escape(key), Properties=xml(**properties)))
            else:
                files += xml(Contents=xml(Key=escape(key), Size=size, LastModified="2026-01-01T00:00:00Z"))
        if is_azure:
            blobs = files + "".join(xml(BlobPrefix=xml(Name=name)) for name in directories)
            return Response(xml(EnumerationResults=xml(Prefix=escape(prefix), Blobs=blobs)))
        return Response(xml(Result=files + "".join(xml(CommonPrefixes=xml(Prefix=name)) for name in directories)))
