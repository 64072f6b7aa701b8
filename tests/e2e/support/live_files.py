"""Lists a directory that a running process changes. `Path.glob` fails if a subdirectory disappears meanwhile."""

import os
from pathlib import Path


def paths_below(directory):
    def ignore_missing(error):
        if not isinstance(error, FileNotFoundError):
            raise error

    walk = os.walk(directory, onerror=ignore_missing)
    return [Path(parent, name) for parent, directories, files in walk for name in directories + files]


def files_in(directory):
    return [path for path in paths_below(directory) if path.is_file()]
