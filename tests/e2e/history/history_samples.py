"""Random events of a dimension, and the history that they mean."""

import itertools
import random

SPEC = {
    "schema": [{"name": "id", "type": "long"}, {"name": "city", "type": "string"}, {"name": "seq", "type": "long"}],
    "keys": ["id"],
    "sequence_by": "seq",
    "apply_as_deletes": "city = 'gone'",
    "except_column_list": ["seq"],
    "stored_as_scd_type": 2,
}


def draw_events(seed, keys):
    """Events that an earlier system has applied, in their order, and others that come later or late.

    Each earlier event changes its row, so that the history has a trace of it.
    """
    draw, earlier, others = random.Random(seed), [], []
    for key in range(keys):
        city = "gone"
        for seq in sorted(draw.sample(range(1, 30), draw.randint(1, 8))):
            is_earlier = seq < 20 and draw.random() < 0.7
            choices = [own for own in ("Oslo", "Lima", None, "gone") if own != city or not is_earlier]
            event = {"id": key, "city": draw.choice(choices), "seq": seq}
            (earlier if is_earlier else others).append(event)
            city = event["city"] if is_earlier else city
    draw.shuffle(others)
    return earlier, others


def history_of(events):
    rows = []
    for key, own in itertools.groupby(sorted(events, key=lambda event: (event["id"], event["seq"])), lambda e: e["id"]):
        changes = [next(run) for _, run in itertools.groupby(own, lambda event: event["city"])]
        for change, following in zip(changes, [*changes[1:], {"seq": None}], strict=True):
            rows.append({"id": key, "city": change["city"], "__START_AT": change["seq"], "__END_AT": following["seq"]})
    return [row for row in rows if row["city"] != "gone"]
