# build.py copies this file next to the pages, and runs Zensical there.
site_name: Tidegate
use_directory_urls: false
extra_css: [theme.css]

theme:
  # Web fonts would come from another host.
  font: false
  features: [navigation.tabs, navigation.sections, navigation.footer, search.highlight, content.code.copy]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default, primary: teal, accent: teal}
    - {media: "(prefers-color-scheme: dark)", scheme: slate, primary: teal, accent: teal}

plugins:
  - search:
      # Dots separate words too, so that `settle` finds `source.settle`.
      separator: '[\s\-.,:=/()\[\]]+'

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: {permalink: true}

nav:
  - Start:
      - Overview: index.md
      - getting-started.md
      - concepts.md
      - tasks.md
      - troubleshooting.md
      - comparison.md
      - migrating-from-databricks.md
  - Connect a source:
      - Databases:
          - postgres.md
          - mysql.md
          - mirrors.md
          - connections.md
          - verification.md
          - polling.md
          - tenants.md
      - Kafka and files:
          - pipelines.md
          - guides/debezium-kafka.md
          - guides/dms.md
          - kafka.md
          - formats.md
          - debezium.md
          - cdc-formats.md
          - file-sources.md
          - spark.md
  - Model:
      - Tables:
          - guides/dimension.md
          - history.md
          - snapshots.md
          - deduplication.md
          - column-changes.md
          - expectations.md
      - Views and flows:
          - silver-and-gold.md
          - views.md
          - guides/medallion.md
          - sql-pipelines.md
          - python-pipelines.md
          - read-files.md
  - Query:
      - sql.md
      - python.md
      - open-tables.md
      - catalogs.md
      - consistent-reads.md
  - Operate:
      - Set up:
          - cli.md
          - cloud-stores.md
          - cluster.md
          - partial-failures.md
          - deployment.md
          - security.md
          - sizing.md
      - Run:
          - console.md
          - monitoring.md
          - notifications.md
          - warnings.md
          - jobs.md
          - maintenance.md
          - upgrading.md
      - Personal data:
          - guides/hidden-columns.md
          - guides/erasure.md
      - Repair:
          - guides/wrong-row.md
          - verify-and-repair.md
          - restore.md
          - runbooks.md
  - Reference:
      - Look up:
          - Commands: reference/commands.md
          - Settings: reference/settings.md
          - Error codes: reference/errors.md
          - Warning codes: reference/warnings.md
          - spec.md
          - sql-functions.md
          - grpc.md
          - limits.md
          - benchmarks.md
          - CHANGELOG.md
      - In detail:
          - details/mirrors.md
          - details/postgres.md
          - details/mysql.md
          - details/debezium.md
          - details/files.md
          - details/sql.md
          - details/jobs.md
          - memory.md
          - privacy.md
          - mirror-privacy.md
          - erasure.md
          - semantics.md
          - table-format.md
          - details/early-releases.md
      - Development:
          - contributing.md
          - architecture.md
          - commit-protocol.md
