"""After DDL, the rows of a polled source decide whether a stored column has hidden values."""

import pytest
from support.mirror import Mirror
from support.polled_changes import STRICT, Case, assert_outcomes

REBUILD = "ALTER TABLE $T FORCE"
CLEAR = "UPDATE $T SET ssn = NULL"
REWRITE = "UPDATE $T SET note = concat('edited ', id)"
RENUMBER = "UPDATE $T SET id = id + 100"
NO_KEY = "ALTER TABLE $T DROP PRIMARY KEY"
SWAP = "ALTER TABLE $T CHANGE note ssn varchar(40) AFTER email, CHANGE ssn note varchar(40) AFTER ssn"
TAKE_NAME = "ALTER TABLE $T DROP note; ALTER TABLE $T RENAME COLUMN {0} TO note; ALTER TABLE $T ADD {0} varchar(40) {1}"


def test_ordinary_work_does_not_stop_a_table(db: Mirror) -> None:
    cases = {
        "cleared": Case("continues", f"{CLEAR}; {REBUILD}", settings=STRICT),
        "anonymized": Case("continues", f"{CLEAR}; {REWRITE}"),
        "partly": Case("warns", f"{CLEAR} WHERE id < 10; {REWRITE} WHERE id < 10; {REBUILD}"),
        "hashed": Case("warns", f"UPDATE $T SET email = NULL; {REWRITE}; {REBUILD}"),
        "unused": Case("warns", f"{REWRITE}; {REBUILD}", CLEAR),
        "sparse": Case("warns", f"{REWRITE}; {REBUILD}", f"{CLEAR} WHERE id > 3"),
        "keyless": Case("warns", f"{REWRITE}; {REBUILD}", NO_KEY),
        "renumbered": Case("warns", f"{RENUMBER}; {REBUILD}"),
        "tidied": Case("warns", f"UPDATE $T SET ssn = note, note = 'moved' WHERE id < 3; {REBUILD}"),
        "added": Case("continues", "ALTER TABLE $T ADD extra int AFTER id"),
    }
    assert_outcomes(db, cases)


@pytest.mark.core
def test_moved_values_stop_a_table(db: Mirror) -> None:
    take_email = TAKE_NAME.format("email", "AFTER id, MODIFY note varchar(40) AFTER ssn")
    cases = {
        "reformatted": Case("stops", f"{SWAP}; UPDATE $T SET note = concat(note, '.'), ssn = upper(ssn)"),
        "renumbered": Case("stops", f"{RENUMBER}; {SWAP}"),
        "keyless": Case("stops", SWAP, NO_KEY),
        "hashed": Case("stops", f"{RENUMBER}; {take_email}"),
        "defaulted": Case("stops", TAKE_NAME.format("ssn", "DEFAULT '' AFTER email"), "UPDATE $T SET note = NULL"),
        "added": Case("stops", "ALTER TABLE $T RENAME COLUMN ssn TO tax; ALTER TABLE $T ADD ssn text AFTER tax"),
        "unproven": Case("stops", f"{REWRITE}; {REBUILD}", CLEAR, STRICT),
    }
    assert_outcomes(db, cases)


@pytest.mark.slow
def test_rows_decide_after_a_change_of_functions(db: Mirror) -> None:
    db.sql(f"GRANT SHOW VIEW, EXECUTE ON {db.name}.* TO {db.name}")
    function = "CREATE FUNCTION $T_f(n int) RETURNS text READS SQL DATA RETURN (SELECT {} FROM $T WHERE id = n)"
    setup = f"{function.format('note')}; CREATE VIEW $T_v AS SELECT id, email, ssn, $T_f(id) AS note FROM $T"
    cases = {
        "unrelated": Case("warns", "CREATE FUNCTION other() RETURNS int NO SQL RETURN 1", setup),
        "shortened": Case("stops", f"DROP FUNCTION $T_f; {function.format('left(ssn, 9)')}", setup),
    }
    assert_outcomes(db, cases, "_v", keys=["id"])
