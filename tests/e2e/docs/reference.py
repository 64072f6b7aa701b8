"""Generates docs/reference and docs/schemas from a build. Usage: reference.py TIDEGATE

The entries are the doc comments of the code. `reference_links.yaml` links their phrases to the manual, so that moving
a section needs no build.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import yaml

Json = dict[str, Any]

DOCS = Path(__file__).resolve().parents[3] / "docs"
NOTICE = "<!-- Generated from the code by tests/e2e/docs/reference.py. Do not edit. -->"

COMMANDS = """# Commands

`tidegate COMMAND -h` lists the common options, and `--help` all of them. Results go to stdout; progress and diagnostics
go to stderr. A failure has an [error code and an exit code](errors.md).

JSON output has exact 64-bit integers, decimals as strings, ISO 8601 timestamps with microseconds, base64 binary, and
`"NaN"`, `"Infinity"` and `"-Infinity"` as strings."""

BATCH_RESULT = """## Batch result

`apply` prints a summary on a terminal, and these fields in a pipe or with another `--output`. `batch show` always
prints them. An event superseded within its own batch is counted only in `events`."""

SETTINGS = """# Settings

Settings come from a YAML file (`--config FILE`), then environment variables, then flags; later sources override earlier
ones. A setting's variable is its path in upper case: `limits.put_bytes` is `TIDEGATE_LIMITS_PUT_BYTES`. Lists in
variables are comma-separated. Sizes look like `512MiB` or `1.5GiB`, and durations like `900ms` or `1h30m`.

A node refuses to start with an unknown variable that begins with `TIDEGATE_TLS_` or `TIDEGATE_AUTH_`. It logs other
unknown `TIDEGATE_` variables, such as those that Kubernetes adds for its services.

`tidegate config show` prints the effective settings, and `tidegate config validate` checks them. Commands other than
`serve` use only `data`, `lake`, `memory_limit`, `memory`, `cache_memory`, `stores` and `catalogs`.
`TIDEGATE_LOG_FORMAT=json` selects JSON logs."""

ERRORS = """# Errors

A failed command prints `error[CODE]: message` on stderr, often with a hint. The message identifies the table, file,
line or field, and never contains row values. Codes are stable, so match on them instead of the text. The
[API](../grpc.md#errors) returns the same codes. Rule ids refer to the [merge rules](../internals/rules.md). A batch
that commits can still have [warnings](warnings.md)."""

WARNINGS = """# Warning codes

A warning does not fail its batch. It stays with the table until you [acknowledge it](../troubleshooting.md#warnings),
unless its entry says otherwise. Rule ids refer to the [merge rules](../internals/rules.md)."""

FIELDS = """# Fields of specs and pipeline files

These are the fields of a [table spec](../spec.md) and of a [pipeline file](../pipelines.md). Rule ids refer to the
[merge rules](../internals/rules.md)."""

METRICS = """# Metrics

A node serves these metrics at `/metrics`. [Monitoring](../monitoring.md#metrics) explains their labels."""

# A node omits the metrics that have no series, so they are read from the code that registers them.
METRIC_SOURCES = ["engine/src/monitoring/counters.rs", "server/src/http/scrape.rs", "server/src/http/scrape/*.rs"]
METRIC = re.compile(r'(register\(\s*)?"([a-z_]+)",\s*(?:"((?:[A-Z]|1 )[^"]*)"|help\b)')
METRIC_HELP = re.compile(r'let help =\s*"([^"]*)"')
# The registry appends `_total` to the others, which are counters.
REGISTERED_WITHOUT_SUFFIX = {"batch_phase_seconds", "reload_failed"}

# Sentences that follow the descriptions of errors.
ERROR_NOTES = {
    "A source can also deny access, as a database does after a wrong password.": "PERMISSION_DENIED",
    "It rejects the whole batch, or only the event with `on_invalid: quarantine`.": (
        "NULL_KEY NULL_SEQUENCE INVALID_VALUE INVALID_RECORD APPEND_ONLY"
    ),
    "A batch can safely be [retried under the same id](../semantics.md#batch-ids-and-retries-exactly-once).": (
        "UNAVAILABLE NOT_LEADER OUTCOME_UNKNOWN TIMED_OUT COMMIT_CONFLICT FENCED DIRECTORY_HELD "
        "RESOURCE_EXHAUSTED STORAGE_FULL IO"
    ),
    "You can safely repeat the erasure.": "CONSUMER_BEHIND ERASURE_INCOMPLETE",
}


class Links:
    """The links of one page, by entry and phrase."""

    def __init__(self, entries: dict[str, dict[str, str]]) -> None:
        self.unused = entries

    def add(self, entry: str, text: str) -> str:
        """Links each phrase of an entry, or refers to it at the end if the text lacks it."""
        for phrase, target in self.unused.pop(entry, {}).items():
            link = f"[{phrase}](../{target})"
            found = re.search(rf"(?<![\w`#/\[-]){re.escape(phrase)}(?![\w`])", text)
            text = text[: found.start()] + link + text[found.end() :] if found else f"{text} See {link}."
        return text


def table(header: list[str], rows: Iterable[list[str]]) -> str:
    lines = [header, ["---"] * len(header), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |" for line in lines)


def code(words: Iterable[str]) -> str:
    return ", ".join(f"`{word}`" for word in words)


def help_text(text: str) -> str:
    """Help as one paragraph of Markdown, with flags, URLs and patterns as code."""
    literal = r"`[^`]*`|(--[a-z][a-z-]*|\w+://(?:\S*[^\s.,;])?|[\w.]*\*(?:\S*[^\s.,;])?|(?<= )-(?= ))"
    text = re.sub(literal, lambda found: f"`{found[1]}`" if found[1] else found[0], " ".join(text.split()))
    return text.removesuffix(".") + "."


def arguments_table(command: str, arguments: list[Json], links: Links) -> str:
    def row(argument: Json) -> list[str]:
        syntax = re.sub("[<>]", "", argument["syntax"])
        facts = {
            "Values:": argument["values"],
            "Default:": argument["defaults"],
            "Variable:": [argument["variable"]] if argument["variable"] else [],
            "Alias:": [f"--{name}" for name in argument["aliases"] or []],
            "Not with": [f"--{name}" for name in argument["conflicts"]],
        }
        text = links.add(f"{command} {syntax.split()[0]}".strip(), help_text(argument["description"]))
        text += "".join(f" {label} {code(words)}." for label, words in facts.items() if words)
        return [code([f"-{argument['short']}", syntax] if argument["short"] else [syntax]), text]

    return table(["Argument", "Description"], map(row, arguments))


def command_sections(parent: Json, path: list[str], links: Links) -> Iterator[str]:
    inherited = {"--help"} | {argument["syntax"] for argument in parent["arguments"] if argument["global"]}
    for command in parent["commands"]:
        words = [*path, command["name"]]
        name = " ".join(words)
        yield f"#{'#' * len(words)} {name}"
        yield links.add(name, help_text(command["description"]))
        if not command["commands"]:
            yield f"```text\n{command['usage'].removeprefix('Usage: ')}\n```"
        if arguments := [argument for argument in command["arguments"] if argument["syntax"] not in inherited]:
            yield arguments_table(name, arguments, links)
        yield from command_sections(command, words, links)


def commands_page(reference: Json, links: Links) -> Iterator[str]:
    root, fields = reference["command"], reference["batch_result"]["properties"]
    yield from [COMMANDS, "## Global options"]
    yield arguments_table("", [argument for argument in root["arguments"] if argument["global"]], links)
    yield from command_sections(root, [], links)
    yield BATCH_RESULT
    rows = ([f"`{name}`", links.add(f"result.{name}", field["description"])] for name, field in fields.items())
    yield table(["Field", "Meaning"], rows)


def setting_rows(settings: Json, prefix: str, links: Links) -> Iterator[list[str]]:
    for key, setting in settings.items():
        name, default = prefix + key, setting["default"]
        if "properties" in setting:
            yield from setting_rows(setting["properties"], f"{name}.", links)
        else:
            shown = "" if default in (None, []) else code([json.dumps(default).replace('"', "")])
            yield [f"`{name}`", shown, links.add(name, setting["description"])]


def settings_page(reference: Json, links: Links) -> Iterator[str]:
    header, settings = ["Setting", "Default", "Description"], reference["settings"]["properties"]
    node = {name: setting for name, setting in settings.items() if "properties" not in setting}
    yield from [SETTINGS, "## Node", table(header, setting_rows(node, "", links))]
    for name, section in settings.items():
        if name not in node:
            yield from [f"## {name}", links.add(name, section["description"])]
            yield table(header, setting_rows(section["properties"], f"{name}.", links))


def exit_sentence(data: int, query: int, definition: int) -> str:
    if (data, query, definition) == (1, 1, 2):
        return ""  # The page states this default once.
    if data == query == definition:
        return f"Exit code {data}."
    if data == query:
        return f"Exit code {data}, or {definition} in a definition."
    return f"Exit code {data}, or {query} in a query and {definition} in a definition."


def errors_page(reference: Json, links: Links) -> Iterator[str]:
    yield from [ERRORS, "## Exit codes"]
    yield table(["Exit code", "Meaning"], ([str(number), meaning] for number, meaning in reference["exit_codes"]))
    yield (
        "Some exit codes depend on the command. A *query* is `read` or `sql`. A *definition* is a command that checks "
        "a spec, a pipeline file or settings, such as `table create`, `table alter`, `config` or `serve`. "
        "Unless its entry says otherwise, an error has exit code 1, or 2 in a definition."
    )
    yield "## Error codes"
    for error in sorted(reference["errors"], key=lambda error: error["name"]):
        name = error["name"]
        notes = [note for note, names in ERROR_NOTES.items() if name in names.split()]
        yield from [f"### {name}", links.add(name, error["description"])]
        if paragraph := " ".join([*notes, exit_sentence(*error["exit_codes"])]).strip():
            yield paragraph


def warnings_page(reference: Json, links: Links) -> Iterator[str]:
    yield WARNINGS
    for warning in sorted(reference["warnings"], key=lambda warning: warning["name"]):
        yield from [f"## {warning['name']}", links.add(warning["name"], warning["description"])]
        if warning["stops_table"]:
            term = "stays for its column or source" if warning["stays_accepted"] else "covers one occurrence"
            yield f"An [acceptance](../troubleshooting.md#accept-a-stop) {term}."


def variants(schema: Json) -> Iterator[Json]:
    """A schema, its alternatives and the schemas of its elements."""
    yield schema
    elements = [schema.get("items"), schema.get("additionalProperties")]
    for inner in [*schema.get("anyOf", []), *schema.get("oneOf", []), *elements]:
        if isinstance(inner, dict):
            yield from variants(inner)


def json_code(value: object) -> str:
    return code([json.dumps(value).replace('"', "")])


def field_rows(fields: Json, prefix: str, links: Links) -> Iterator[list[str]]:
    for key, field in fields.items():
        if "$ref" in field:
            continue
        name, default, text = prefix + key, field.get("default"), field["description"]
        # Both databases share one schema.
        if prefix == "source.mysql." and text.startswith("PostgreSQL:"):
            continue
        for variant in variants(field):
            allowed = [variant["const"]] if "const" in variant and "description" in variant else variant.get("enum", [])
            values = ", ".join(dict.fromkeys(json_code(value) for value in allowed if value is not None))
            if values and values not in field["description"]:
                is_described = variant is not field and "description" in variant
                text += f" {values}: {variant['description']}" if is_described else f" Values: {values}."
        shown = "" if default is None or isinstance(default, dict | list) else json_code(default)
        yield [f"`{name}`", shown, links.add(name, " ".join(text.split()))]
        for variant in variants(field):
            yield from field_rows(variant.get("properties", {}), f"{name}.", links)


def fields_page(reference: Json, links: Links) -> Iterator[str]:
    def section(title: str, fields: Json) -> list[str]:
        return [title, table(["Field", "Default", "Description"], field_rows(fields, "", links))]

    def without(fields: Json, names: Iterable[str]) -> Json:
        return {name: field for name, field in fields.items() if name not in names}

    spec, pipeline = (reference["schemas"][kind]["properties"] for kind in ("spec", "pipeline"))
    defaults = pipeline["defaults"] | {"properties": without(pipeline["defaults"]["properties"], spec)}
    sections = ["source", "trigger", "verify", "notify"]
    yield FIELDS
    yield from section("## Table spec", without(spec, ["source"]))
    yield from section("### Spec source", {"source": spec["source"]})
    yield from section("## Pipeline file", without(pipeline, sections) | {"defaults": defaults})
    yield "An entry of `tables` also takes every field of `defaults`."
    for name in sections:
        yield from section(f"### Pipeline {name}", {name: pipeline[name]})


def metrics_page(reference: Json, links: Links) -> Iterator[str]:
    rows = []
    for path in (path for pattern in METRIC_SOURCES for path in (DOCS.parent / "crates").glob(pattern)):
        source = path.read_text()
        for found in METRIC.finditer(source):
            registered, name, text = found.groups()
            if registered and name not in REGISTERED_WITHOUT_SUFFIX:
                name += "_total"
            text = text or METRIC_HELP.findall(source, 0, found.start())[-1]
            rows.append([f"`tidegate_{name}`", links.add(name, f"{text}.")])
    yield from [METRICS, table(["Metric", "Description"], sorted(rows))]


def generate(binary: str) -> dict[Path, str]:
    """The content of each generated file."""

    def output(*arguments: str) -> str:
        return subprocess.check_output([binary, *arguments], text=True)

    files = {DOCS / f"schemas/{kind}.json": output("schema", kind) for kind in ("spec", "pipeline")}
    reference = json.loads(output("reference"))
    reference["schemas"] = {path.stem: json.loads(text) for path, text in files.items()}
    all_links = yaml.safe_load(Path(__file__).with_name("reference_links.yaml").read_text())
    pages = {"commands": commands_page, "settings": settings_page, "errors": errors_page, "warnings": warnings_page}
    pages |= {"fields": fields_page, "metrics": metrics_page}
    for name, page in pages.items():
        links = Links(all_links[name])
        title, _, body = "\n\n".join(page(reference, links)).partition("\n\n")
        if links.unused:
            raise ValueError(f"reference_links.yaml: unknown {name}: {', '.join(links.unused)}")
        files[DOCS / f"reference/{name}.md"] = f"{title}\n\n{NOTICE}\n\n{body}\n"
    return files


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    for file, content in generate(sys.argv[1]).items():
        file.parent.mkdir(exist_ok=True)
        file.write_text(content)
