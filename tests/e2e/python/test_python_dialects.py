"""The `dialect` of a flow's conditions, on new tables and on existing ones."""

import pytest
import tidegate

pytestmark = pytest.mark.filterwarnings("ignore::tidegate.TidegateWarning")

QUOTED, DIVIDED = "\"Op\" = 'D'", "n / 2 = 3"


def events(seq):
    return [{"id": n, "n": n, "Op": op, "seq": seq} for n, op in [(6, "U"), (7, "it's\\n"), (8, "D")]]


@pytest.fixture
def node(serve):
    return serve()


@pytest.fixture
def dp(node):
    with tidegate.connect(node.endpoint) as connection:
        yield connection


@pytest.fixture(params=["frame", "table"])
def source(request):
    return request.param


@pytest.fixture
def flow(dp, source):
    """Runs a flow on new events of every key. Returns the keys that it keeps."""
    sequences = iter(range(2, 100))

    def run(table, condition, **arguments):
        data = events(next(sequences))
        if source == "table":
            dp.create_table({"name": f"{table}_cdc", "mode": "append"}, exist_ok=True)
            dp.apply(f"{table}_cdc", data)
            data = f"{table}_cdc"
        dp.create_auto_cdc_flow(table, data, ["id"], "seq", apply_as_deletes=condition, **arguments)
        return dp.read(table, order=True)["id"].to_pylist()

    return run


def create(dp, condition, **fields):
    dp.create_table({"name": "t", "keys": ["id"], "sequence_by": "seq", "apply_as_deletes": condition, **fields})
    dp.apply("t", events(1))


@pytest.mark.core
def test_the_default_is_the_dialect_of_spark(flow):
    for _ in range(2):
        assert flow("t", f'{DIVIDED} OR `Op` = "D"') == [7]


def test_a_double_quoted_column_is_refused(flow):
    with pytest.raises(tidegate.TidegateError, match="(?s)INVALID_EXPRESSION.*backticks"):
        flow("t", QUOTED)


def test_a_given_dialect_decides(flow):
    cases = [
        ("spark", f"{DIVIDED} OR {QUOTED}", [7, 8]),
        ("legacy", f"{DIVIDED} OR {QUOTED}", []),
        ("legacy", r"Op = 'it''s\n'", [6, 8]),
    ]
    for number, (dialect, condition, kept) in enumerate(cases):
        for _ in range(2):
            assert flow(f"t{number}", condition, dialect=dialect) == kept, (dialect, condition)
    with pytest.raises(tidegate.TidegateError, match="INVALID_ARGUMENT.*dialect"):
        flow("other", QUOTED, dialect="ansi")


def test_an_existing_table_keeps_its_dialect(flow, dp):
    create(dp, DIVIDED, dialect="legacy")
    assert flow("t", DIVIDED) == [8]
    with pytest.raises(tidegate.TidegateError, match="INVALID_ALTER"):
        flow("t", DIVIDED, dialect="spark")


@pytest.mark.parametrize("source", ["table"])
def test_backticks_continue_a_legacy_table_with_a_double_quoted_column(flow, dp):
    create(dp, QUOTED, dialect="legacy")
    assert flow("t", "`Op` = 'D'") == [6, 7]


@pytest.mark.parametrize("source", ["frame"])
def test_a_table_with_an_assumed_dialect_still_reads_a_double_quoted_column(flow, dp):
    create(dp, QUOTED, dialect="spark", properties={"dialect.assumed": "true"})
    assert flow("t", QUOTED) == [6, 7]
