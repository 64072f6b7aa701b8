"""Initializes Superset and serves it on a port, in one process because importing it is slow."""

import logging
import sys

from flask_migrate import upgrade
from superset import appbuilder, security_manager
from superset.app import create_app

app = create_app()
with app.app_context():
    upgrade()
    appbuilder.add_permissions(update_perms=True)
    security_manager.sync_role_definitions()
    security_manager.add_user("admin", "A", "B", "admin@example.com", security_manager.find_role("Admin"), "admin")
# The migrations disable the loggers that explain failures.
for name in list(logging.root.manager.loggerDict):
    logging.getLogger(name).disabled = False
app.run("127.0.0.1", int(sys.argv[1]))
