"""After a change of the functions below a polled view, its rows decide whether a stored column has hidden values."""

import pytest
from support.mirror import Mirror
from support.polled_changes import STRICT, Case, assert_outcomes

INNER = "CREATE OR REPLACE FUNCTION $T_inner(r $T) RETURNS text LANGUAGE sql AS 'SELECT {}'"
OUTER = "CREATE FUNCTION $T_outer(r $T) RETURNS text LANGUAGE plpgsql AS 'BEGIN RETURN public.$T_inner(r); END'"
VIEW = "CREATE VIEW $T_v AS SELECT id, email, ssn, $T_outer(t) AS note FROM $T t"
SETUP = f"{INNER.format('r.note')}; {OUTER}; {VIEW}"


@pytest.mark.core
def test_rows_decide_after_a_change_of_functions(db: Mirror) -> None:
    namesake = "CREATE SCHEMA other; CREATE FUNCTION other.$T_inner(ssn int) RETURNS int LANGUAGE sql AS 'SELECT ssn'"
    parsed = "CREATE OR REPLACE FUNCTION $T_inner(r $T) RETURNS text RETURN reverse(r.ssn)"
    take_name = "ALTER TABLE $T DROP note; ALTER TABLE $T RENAME ssn TO note; ALTER TABLE $T ADD ssn varchar(40)"
    conditional = INNER.format("r.note WHERE r.ssn IS NOT NULL")
    cases = {
        "unrelated": Case("warns", namesake, SETUP),
        "added": Case("warns", "ALTER TABLE $T ADD extra int", SETUP),
        "edited": Case("warns", INNER.format("upper(r.note)"), SETUP),
        "mentioned": Case("warns", conditional.replace("r.note", "upper(r.note)"), f"{SETUP}; {conditional}"),
        "unproven": Case("stops", INNER.format("upper(r.note)"), SETUP, STRICT),
        "one_row": Case("stops", INNER.format("CASE r.id WHEN 7 THEN r.ssn ELSE r.note END"), SETUP),
        "encoded": Case("stops", INNER.format("reverse(r.ssn)"), SETUP),
        "parsed": Case("stops", parsed, SETUP),
        "renamed": Case("stops", f"DROP VIEW $T_v; {take_name}; {VIEW}", SETUP),
    }
    assert_outcomes(db, cases, "_v", keys=["id"])
