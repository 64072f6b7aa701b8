"""The fixtures are in a module of their own, which the full tier loads too."""

from mysql_fixtures import db, mysql, mysql_template

__all__ = ["db", "mysql", "mysql_template"]
