"""Runs Databricks and Spark pipeline files: `python -m tidegate.pipelines FILE...`. Needs `tidegate[pipelines]`.

sqlframe translates DataFrames to SQL, and each dataset becomes the statement that a SQL pipeline would contain.
"""
