"""`pipeline versions` names versions that are as of one transaction."""


def test_transfers_are_whole_at_every_set_of_versions(db, eventually):
    versions = db.assert_transfers_are_whole(eventually)
    assert versions[0]["position_text"] == db.sql("SELECT @@gtid_executed")
