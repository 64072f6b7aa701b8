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
      - production.md
      - troubleshooting.md
      - comparison.md
      - migrating-from-databricks.md
  - Connect a source:
      - Databases:
          - postgres.md
          - mysql.md
          - mirrors.md
          - connections.md
          - polling.md
          - tenants.md
      - Kafka and files:
          - formats.md
          - pipelines.md
          - file-sources.md
          - kafka.md
          - guides/debezium-kafka.md
          - guides/debezium-mongodb.md
          - guides/dms.md
          - cdc-formats.md
          - spark.md
  - Model:
      - Tables:
          - semantics.md
          - history.md
          - existing-tables.md
          - snapshots.md
          - column-changes.md
          - expectations.md
      - Views and flows:
          - views.md
          - guides/dbt.md
          - sql-pipelines.md
          - python-pipelines.md
          - read-files.md
  - Query:
      - sql.md
      - lookups.md
      - python.md
      - guides/bi-tools.md
      - open-tables.md
      - table-format.md
      - catalogs.md
  - Operate:
      - Set up:
          - cloud-stores.md
          - cluster.md
          - deployment.md
          - security.md
          - sizing.md
      - Run:
          - console.md
          - monitoring.md
          - notifications.md
          - jobs.md
          - schedulers.md
          - maintenance.md
          - upgrading.md
      - Personal data:
          - privacy.md
          - erasure.md
      - Repair:
          - verification.md
          - runbooks.md
  - Reference:
      - Commands: reference/commands.md
      - Settings: reference/settings.md
      - Fields: reference/fields.md
      - Metrics: reference/metrics.md
      - Error codes: reference/errors.md
      - Warning codes: reference/warnings.md
      - spec.md
      - sql-functions.md
      - grpc.md
      - limits.md
      - benchmarks.md
      - CHANGELOG.md
  - Internals:
      - internals/contributing.md
      - internals/architecture.md
      - internals/glossary.md
      - internals/commit-protocol.md
      - internals/rules.md
      - internals/storage.md
      - internals/scheduling.md
      - internals/sources.md
