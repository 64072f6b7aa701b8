"""The fixtures are in a module of their own, which the full tier loads too."""

from mysql_fixtures import db, mysql

__all__ = ["db", "mysql"]
