"""Prints the compiler's and Clippy's messages of the last build, and fails if there are any."""

import json
import os
import sys
from pathlib import Path


def main() -> int:
    artifacts = Path(os.environ["TIDEGATE_TEST_ARTIFACTS"])
    if not artifacts.is_file():
        sys.exit("the tests are not built; run tests/run without --no-build")
    records = map(json.loads, artifacts.read_text().splitlines())
    # A library and its unit tests report the same message.
    messages = dict.fromkeys(own["message"]["rendered"] for own in records if own["reason"] == "compiler-message")
    print("".join(messages), end="")
    return 1 if messages else 0


if __name__ == "__main__":
    sys.exit(main())
