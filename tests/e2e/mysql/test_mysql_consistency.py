"""Queries at one transaction of MySQL."""

import pytest
from support.consistent_reads import SIZES, check_transfers


@pytest.mark.parametrize(("sums", "writes"), SIZES)
def test_reads_see_whole_transactions_and_their_own_writes(db, serve, sums, writes):
    check_transfers(db, serve, sums, writes)
