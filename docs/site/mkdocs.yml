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
      - comparison.md
      - migrating-from-databricks.md
  - Connect a source:
      - Databases:
          - postgres.md
          - mysql.md
          - mirrors.md
          - verification.md
          - connections.md
          - polling.md
          - tenants.md
          - mirror-privacy.md
      - Streams and files:
          - pipelines.md
          - guides/debezium-kafka.md
          - guides/dms.md
          - kafka.md
          - file-sources.md
          - spark.md
      - Formats:
          - formats.md
          - debezium.md
          - cdc-formats.md
  - Model:
      - guides/dimension.md
      - history.md
      - snapshots.md
      - deduplication.md
      - column-changes.md
      - expectations.md
      - silver-and-gold.md
      - views.md
      - guides/medallion.md
      - sql-pipelines.md
      - python-pipelines.md
  - Query:
      - sql.md
      - python.md
      - open-tables.md
      - catalogs.md
      - consistent-reads.md
      - grpc.md
  - Operate:
      - Set up:
          - cli.md
          - cluster.md
          - deployment.md
          - cloud-stores.md
          - security.md
          - sizing.md
          - memory.md
      - Run:
          - console.md
          - monitoring.md
          - notifications.md
          - warnings.md
          - jobs.md
          - maintenance.md
          - guides/erasure.md
          - erasure.md
          - guides/hidden-columns.md
          - privacy.md
          - upgrading.md
      - Repair:
          - troubleshooting.md
          - guides/wrong-row.md
          - verify-and-repair.md
          - restore.md
          - runbooks.md
  - Reference:
      - Commands: reference/commands.md
      - Settings: reference/settings.md
      - Error codes: reference/errors.md
      - Warning codes: reference/warnings.md
      - spec.md
      - sql-functions.md
      - semantics.md
      - table-format.md
      - limits.md
      - benchmarks.md
      - CHANGELOG.md
      - Development:
          - contributing.md
          - architecture.md
          - commit-protocol.md
