"""The seed of the samples and of random data. `tests/seed` derives it from the commit."""

import os
import subprocess
from pathlib import Path

# Exporting the seed gives all pytest workers the same one, even if a commit is made while they start.
if not os.environ.get("TIDEGATE_TEST_SEED"):
    os.environ["TIDEGATE_TEST_SEED"] = subprocess.check_output([Path(__file__).parents[2] / "seed"], text=True).strip()
SEED = int(os.environ["TIDEGATE_TEST_SEED"])
