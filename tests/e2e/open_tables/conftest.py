import pytest


@pytest.fixture
def node(serve, free_port):
    """Starts nodes with an HTTP listener, at `node.http`."""

    def start(*args, token=None, **options):
        address = f"127.0.0.1:{free_port()}"
        started = serve("--http", address, *args, **options)
        started.http = f"http://{address}"
        started.env |= {"TIDEGATE_TOKEN": token} if token else {}
        started.json("table", "list")
        return started

    return start
