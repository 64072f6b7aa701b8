name: dbt_tidegate
config-version: 2
macro-paths: [macros]
