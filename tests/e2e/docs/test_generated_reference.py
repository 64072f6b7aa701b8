"""The generated pages are current, and the JSON Schemas agree with the parser."""

import json
import re

import pytest
import yaml
from jsonschema import Draft7Validator
from reference import DOCS, generate
from transcript import BLOCK

VALID = {
    "spec": {"name": "t", "keys": ["id"], "sequence_by": "seq"},
    "pipeline": {"name": "p", "source": {"path": "in"}, "tables": [{"keys": ["id"], "sequence_by": "seq"}]},
}
PARSE = {"spec": ["table", "create"], "pipeline": ["pipeline", "validate"]}
KAFKA = "source: {kafka: {brokers: ['127.0.0.1:1'], topics: [a], %s}}"


@pytest.fixture(scope="module")
def validators():
    schemas = {kind: json.loads((DOCS / f"schemas/{kind}.json").read_text()) for kind in VALID}
    for schema in schemas.values():
        Draft7Validator.check_schema(schema)
    return {kind: Draft7Validator(schema) for kind, schema in schemas.items()}


@pytest.mark.core
def test_the_generated_files_are_current(binary):
    stale = [path.name for path, content in generate(binary).items() if path.read_text() != content]
    assert stale == [], f"run: python tests/e2e/docs/reference.py {binary}"


@pytest.mark.core
def test_the_settings_page_has_every_setting_that_a_node_shows(cli):
    def names(value, *path):
        if isinstance(value, dict) and value:
            return [name for key, inner in value.items() for name in names(inner, *path, key)]
        return [".".join(path)]

    found, page = names(cli.json("config", "show")["node"]), (DOCS / "reference/settings.md").read_text()
    assert "limits.batches" in found
    assert [name for name in found if f"`{name}`" not in page] == []


@pytest.mark.core
def test_the_metrics_page_has_every_metric_of_the_alerts_and_the_dashboard(repo):
    queries = "".join((repo / "deploy/monitoring" / name).read_text() for name in ("alerts.yaml", "dashboard.json"))
    used = {re.sub("_(bucket|sum|count)$", "", name) for name in re.findall(r"\btidegate_\w+", queries)}
    page = (DOCS / "reference/metrics.md").read_text()
    assert used
    assert [name for name in used if f"`{name}`" not in page] == []


@pytest.mark.core
def test_the_specs_and_pipeline_files_of_the_repository_are_valid(repo, validators):
    folders = ["docs/samples", "tests/inputs", "tests/captures/specs", "crates/cli/src"]
    texts = [(path, path.read_text()) for folder in folders for path in (repo / folder).rglob("*.yaml")]
    for page in [repo / "README.md", *DOCS.rglob("*.md")]:
        blocks = [block for block in BLOCK.findall(page.read_text()) if block[1] != "dbt_project.yml"]
        texts += [(page, text) for language, _, text in blocks if language == "yaml" and "\nname:" in "\n" + text]
    kinds, problems = [], []
    for path, text in texts:
        document = yaml.safe_load(text)
        kinds.append("pipeline" if "tables" in document else "spec")
        errors = validators[kinds[-1]].iter_errors(document)
        problems += [f"{path}: {error.json_path}: {error.message}" for error in errors]
    assert problems == []
    assert kinds.count("spec") > 50 and kinds.count("pipeline") > 5


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("spec", "{absent_fields: null, on_unrepresentable: 'null', mask: {a: null}, buckets: 4}"),
        ("spec", "{change_data_feed: true, log_retention: 30 days, ignore_null_updates: {except: [a]}}"),
        ("pipeline", "tables: [{match: a, mode: snapshot, keys: [id], version_pattern: 'x{version}', scope_by: [r]}]"),
        ("pipeline", "{defaults: {merge: false, on_invalid: quarantine}, trigger: {interval: 5s}}"),
        ("pipeline", KAFKA % "start: latest, schema_registry: 'http://127.0.0.1:1'"),
        ("pipeline", KAFKA % "start: '2025-01-31T00:00:00Z', schema_registry: {url: 'http://127.0.0.1:1'}"),
    ],
)
@pytest.mark.core
def test_both_the_schema_and_the_parser_accept(cli, validators, kind, fields):
    document = VALID[kind] | yaml.safe_load(fields)
    validators[kind].validate(document)
    cli.run(*PARSE[kind], "-f", "-", stdin=json.dumps(document))


@pytest.mark.parametrize(
    ("kind", "fields", "message"),
    [
        ("spec", "delete_mod: soft", 'did you mean "delete_mode"'),
        ("spec", "source: {format: debezum}", 'did you mean "debezium"'),
        ("spec", "schema: [{name: id, typ: long}]", 'did you mean "type"'),
        ("spec", "keys: id", "expected a list"),
        ("spec", "stored_as_scd_type: 3", "stored_as_scd_type"),
        ("spec", "log_retention: never", "forever"),
        ("spec", "mask_secret: inline", "env:NAME"),
        ("spec", "max_reject_fraction: 2", "from 0 to 1"),
        ("pipeline", "trigger: {intervall: 1s}", 'did you mean "interval"'),
        ("pipeline", "tables: [{macth: a}]", 'did you mean "match"'),
        ("pipeline", "tables: [{delete_mode: sotf}]", 'did you mean "soft"'),
        ("pipeline", "defaults: {kyes: [id]}", 'did you mean "keys"'),
        ("pipeline", "defaults: {match: a}", "move it to an entry"),
        ("pipeline", "{source: {postgres: {url: 'env:A'}}, tables: [{poll: {colum: a}}]}", 'did you mean "column"'),
        ("pipeline", KAFKA % "start: earlist", "expected earliest"),
        ("pipeline", KAFKA % "schema_registry: {url: 'http://127.0.0.1:1', usernam: a}", 'did you mean "username"'),
    ],
)
@pytest.mark.core
def test_both_the_schema_and_the_parser_reject(cli, validators, kind, fields, message):
    document = VALID[kind] | yaml.safe_load(fields)
    assert not validators[kind].is_valid(document)
    assert message in cli.fails(*PARSE[kind], "-f", "-", stdin=json.dumps(document), code=2)


@pytest.mark.core
def test_a_described_spec_with_all_its_defaults_is_valid(cli, validators):
    cli.create(VALID["spec"])
    validators["spec"].validate(cli.json("table", "describe", "t")["spec"]["spec"])
