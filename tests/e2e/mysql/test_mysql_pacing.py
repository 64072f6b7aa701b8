"""A mirror with `trigger.max_interval`."""

import pytest
from support import mirror_pacing


@pytest.mark.core
def test_only_need_ends_a_long_wait(db, eventually):
    db.sql("CREATE TABLE visits (n bigint)")
    mirror_pacing.assert_only_need_ends_the_wait(db, eventually)
