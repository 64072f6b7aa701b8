"""Rows whose columns exercise every page layout of a data file."""

import hashlib

PAGE_COLUMNS = {
    # Many small plain pages, with NULLs.
    "digest": "string",
    # A dictionary with runs, and one that overflows into plain pages.
    "state": "string",
    "overflow": "string",
    # Pages with few values, and with none.
    "rare": "string",
    "absent": "long",
    # Differences that wrap.
    "wide": "long",
    "narrow": "integer",
}


def page_values(key):
    digest = hashlib.sha256(str(key).encode()).hexdigest()
    sign = 1 if key % 2 else -1
    return {
        "digest": f"é {digest[: key % 60]}" if key % 11 else None,
        "state": f"state {key // 500 if key % 4000 < 2000 else key % 7}",
        "overflow": f"o {key % 5 if key < 9000 else digest}",
        "rare": f"r {key}" if key % 7001 == 0 else None,
        "absent": None,
        "wide": sign * (2**63 - 1 - key) if key % 13 else None,
        "narrow": sign * (2**31 - 1 - key),
    }
