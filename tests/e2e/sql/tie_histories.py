"""Histories with ties between batches, whose results `tests/full/spark-ties/run` takes from Spark's AUTO CDC.

A history belongs to one key. It is text in which `|` separates the batches: `2xp 3- | 2y_` has an upsert of
("x", "p") at sequence 2 and a delete at 3, and then an upsert of ("y", NULL) at 2.
"""

import itertools
import json
import os
import random
from pathlib import Path

RECORDED = Path(__file__).with_name("tie_results.json")
SOURCE = "id INT, a STRING, b STRING, op STRING, seq INT"
# The end of each target's flow, which is the same SQL in Spark and Tidegate.
FLOWS = {
    "type_1": "COLUMNS * EXCEPT (op, seq) STORED AS SCD TYPE 1",
    "type_2": "COLUMNS * EXCEPT (op, seq) STORED AS SCD TYPE 2",
    "tracks_a": "COLUMNS * EXCEPT (op, seq) STORED AS SCD TYPE 2 TRACK HISTORY ON (a)",
    "tracks_b": "COLUMNS * EXCEPT (op) STORED AS SCD TYPE 2 TRACK HISTORY ON * EXCEPT (a, seq)",
}
TRACKED = {"type_2": slice(0, 2), "tracks_a": slice(0, 1), "tracks_b": slice(1, 2)}


def script(source):
    return "".join(
        f"CREATE STREAMING TABLE {name}; CREATE FLOW into_{name} AS AUTO CDC INTO {name} FROM STREAM({source}) "
        f"KEYS (id) APPLY AS DELETE WHEN op = 'D' SEQUENCE BY seq {clauses};"
        for name, clauses in FLOWS.items()
    )


def exhaustive(length):
    """Every history of `length` batches with one event each, out of three events at each of three sequences."""
    events = [f"{sequence}{values}" for sequence in (1, 2, 3) for values in ("xp", "yp", "-")]
    return [" | ".join(history) for history in itertools.product(events, repeat=length)]


def seeded(seed, count, length):
    """Random histories. A batch has at most one event per sequence."""
    draw = random.Random(seed)

    def event(sequence):
        return f"{sequence}-" if draw.random() < 0.3 else f"{sequence}{draw.choice('xxy_')}{draw.choice('ppq_')}"

    def history(sequences):
        chosen = (draw.sample(sequences, min(draw.choice([0, 1, 1, 2, 3]), len(sequences))) for _ in range(length))
        return " | ".join(" ".join(map(event, batch)) for batch in chosen)

    return [history(range(1, draw.randint(2, 7))) for _ in range(count)]


def batches(histories):
    """The events of each batch. A key is the position of its history."""
    merged = [[] for _ in range(max(history.count("|") for history in histories) + 1)]
    for key, history in enumerate(histories):
        for batch, events in zip(merged, history.split("|"), strict=False):
            for sequence, *values in events.split():
                a, b = (None, None) if values == ["-"] else (None if value == "_" else value for value in values)
                batch.append({"id": key, "a": a, "b": b, "op": "D" if values == ["-"] else "U", "seq": int(sequence)})
    return merged


def states(rows, count):
    """Each key's rows as text: `xp` in type 1, `xp:1-2 y_:2-` in type 2, and `xp3` with a stored sequence."""
    found = [[] for _ in range(count)]
    for row in sorted(rows, key=lambda row: (row.get("__START_AT", 0), str(row))):
        span = f":{row['__START_AT']}-{row['__END_AT'] or ''}" if "__START_AT" in row else ""
        found[row["id"]].append(f"{row['a'] or '_'}{row['b'] or '_'}{row.get('seq', '')}{span}")
    return [" ".join(state) for state in found]


def recorded_histories():
    """The ties of two events, alone and around the neighbours that matter in type 2, and a few random histories."""
    pairs = [("2xp", "2yq"), ("2yq", "2xp"), ("2xp", "2x_"), ("2xp", "2-"), ("2-", "2xp"), ("2-", "2-")]
    around = ["{} | {} | 2yp |", "1xp | {} | {} | 3xp", "1- 3xp | {} | {} | 1yq", "{} | 1xp | 3- | {}"]
    return [form.format(*pair) for form in around for pair in pairs] + seeded("recorded", 24, 4)


def run_flows(cli, histories):
    """Tidegate's results: for each batch and flow, the state of each history."""
    sql, after = script(f"read_files('in', format => 'json', schema => '{SOURCE}')"), []
    for number, events in enumerate(batches(histories)):
        # The file is old enough to count as complete.
        os.utime(cli.write(f"in/{number}.json", events), (1e9, 1e9))
        cli.run("sql", sql)
        after.append({name: states(cli.rows(name), len(histories)) for name in FLOWS})
    return after


def fold(history, flow, as_spark):
    """Yields the state after each batch according to R-T7, or to what Spark 4.3 does.

    In type 1, Spark ignores a delete that ties with a stored upsert. In type 2, it keeps the first of two tied upserts,
    and an upsert replaces a stored delete only if that ends a version.
    """
    events = {}
    for batch in history.split("|"):
        before = dict(events)
        for event in batch.split():
            sequence, values = int(event[0]), event[1:]
            if sequence not in before:
                wins = True
            elif flow == "type_1":
                wins = values != "-" or not as_spark
            elif values == "-":
                wins = True
            elif as_spark:
                preceding = max((other for other in before if other < sequence), default=None)
                wins = before[sequence] == "-" and before.get(preceding, "-") != "-"
            else:
                wins = True
            if wins:
                events[sequence] = values
        yield events[max(events)].strip("-") if flow == "type_1" and events else versions(events, flow)


def versions(events, flow):
    runs = itertools.groupby(sorted(events), lambda at: None if events[at] == "-" else events[at][TRACKED[flow]])
    spans = [list(run) for _, run in runs]
    return " ".join(
        f"{events[span[-1]]}{span[-1] if flow == 'tracks_b' else ''}:{span[0]}-{following[0]}"
        for span, following in itertools.pairwise([*spans, [""]])
        if events[span[0]] != "-"
    )


def by_history(results, key):
    return {flow: [after[flow][key] for after in results] for flow in FLOWS}


def compare(histories, spark, tidegate):
    """Checks that Tidegate's states are Spark's, except for the differences that `fold` describes.

    `spark` has the `by_history` of each history. Returns the number of histories of each flow that differ.
    """
    wrong, different = [], dict.fromkeys(FLOWS, 0)
    for key, (history, reference) in enumerate(zip(histories, spark, strict=True)):
        for flow, found in by_history(tidegate, key).items():
            padded = history + "|" * (len(found) - 1 - history.count("|"))
            assert reference[flow] == list(fold(padded, flow, as_spark=True)), f"Spark changed: {flow}: {history}"
            if found != (expected := list(fold(padded, flow, as_spark=False))):
                wrong.append({"flow": flow, "history": history, "found": found, "expected": expected})
            different[flow] += found != reference[flow]
    shortest = sorted(wrong, key=lambda case: len(case["history"]))[:10]
    assert not wrong, "\n".join([f"{len(wrong)} wrong results, such as:", *map(json.dumps, shortest)])
    return different
