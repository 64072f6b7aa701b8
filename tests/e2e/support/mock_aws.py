"""S3 and Glue on loopback (moto), with a hook that lets a test observe or fail requests."""

import functools
import logging
import threading

import boto3
from moto.moto_api._internal.models import moto_api_backend
from moto.moto_server.werkzeug_app import DomainDispatcherApplication, create_backend_app
from werkzeug import Request, Response
from werkzeug.serving import make_server

# Clients do not retry this, so a test does not wait for their backoff.
DENIED = Response("<Error><Code>AccessDenied</Code></Error>", 403)


class MockAws:
    """`intercept(request, forward)` handles each request. It returns a response, such as that of `forward()`."""

    def __init__(self):
        logging.getLogger("werkzeug").setLevel(logging.ERROR)
        self.moto, self.lock = DomainDispatcherApplication(create_backend_app), threading.Lock()
        # moto searches all its services for each request, which took a quarter of its time.
        self.moto.get_backend_for_host = functools.cache(self.moto.get_backend_for_host)
        self.server = make_server("127.0.0.1", 0, self.handle, threaded=True)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.endpoint = f"http://127.0.0.1:{self.server.port}"
        keys = {"aws_access_key_id": "test", "aws_secret_access_key": "test"}
        self.env = {name.upper(): value for name, value in keys.items()} | {"AWS_REGION": "us-east-1"}
        self.env |= {"AWS_ENDPOINT": self.endpoint, "AWS_ENDPOINT_URL_GLUE": self.endpoint, "AWS_ALLOW_HTTP": "true"}
        settings = keys | {"endpoint_url": self.endpoint, "region_name": "us-east-1"}
        self.glue, self.s3 = boto3.client("glue", **settings), boto3.resource("s3", **settings)

    def reset(self):
        """Leaves only the empty bucket and Glue database `lake`."""
        self.intercept = lambda request, forward: forward()
        with self.lock:
            moto_api_backend.reset()
        self.bucket = self.s3.create_bucket(Bucket="lake")
        self.glue.create_database(DatabaseInput={"Name": "lake"})

    def handle(self, environ, start_response):
        def forward():
            # moto checks a condition and writes in two steps.
            with self.lock:
                return Response.from_app(self.moto, environ, buffered=True)

        response = self.intercept(Request(environ, populate_request=False, shallow=True), forward)
        return response(environ, start_response)
