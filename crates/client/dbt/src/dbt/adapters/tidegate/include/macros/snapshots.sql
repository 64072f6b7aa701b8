{# dbt-spark's snapshots require a file_format and mishandle composite keys, so these are dbt's own. #}

{% materialization snapshot, adapter='tidegate' %}
  {% do tidegate_reject_unsupported_settings() %}
  {% do tidegate_run_header() %}
  {{ return(materialization_snapshot_default()) }}
{% endmaterialization %}

{% macro tidegate_snapshot_columns() %}
  {{ return(config.get('snapshot_table_column_names') or get_snapshot_table_column_names()) }}
{% endmacro %}

{# dbt's SQL writes `dbt_is_deleted` as the text True or False. Databricks stores a boolean. #}
{% macro tidegate_with_boolean_deletes(query) %}
  {% set flag = tidegate_snapshot_columns().dbt_is_deleted %}
  select * except ({{ flag }}), cast({{ flag }} as boolean) as {{ flag }} from (
    {{ query }}
  )
{% endmacro %}

{% macro tidegate__build_snapshot_table(strategy, sql) %}
  {% set query = default__build_snapshot_table(strategy, sql) %}
  {{ tidegate_with_boolean_deletes(query) if strategy.hard_deletes == 'new_record' else query }}
{% endmacro %}

{# An existing snapshot keeps the type of `dbt_is_deleted`. dbt's SQL reads a boolean through a view that shows text. #}
{% macro tidegate__snapshot_staging_table(strategy, source_sql, target_relation) %}
  {% set flag = tidegate_snapshot_columns().dbt_is_deleted %}
  {% set booleans = adapter.get_columns_in_relation(target_relation) | selectattr('dtype', 'eq', 'boolean') %}
  {% if strategy.hard_deletes == 'new_record' and flag.strip('`') | lower in booleans | map(attribute='name') | map('lower') %}
    {% set stored = make_temp_relation(target_relation, '__dbt_stored') %}
    {% set as_text = 'select * except (' ~ flag ~ '), initcap(string(' ~ flag ~ ')) as ' ~ flag ~ ' from ' ~ target_relation %}
    {% do run_query(create_temporary_view(stored, as_text)) %}
    {{ tidegate_with_boolean_deletes(default__snapshot_staging_table(strategy, source_sql, stored)) }}
  {% else %}
    {{ default__snapshot_staging_table(strategy, source_sql, target_relation) }}
  {% endif %}
{% endmacro %}

{% macro tidegate__snapshot_merge_sql(target, source, insert_cols) %}
  {# A snapshot cannot be rebuilt, so it must not store rounded values. dbt checks the types of its own columns. #}
  {% for column in adapter.widen_columns(target, source) if column.name not in tidegate_snapshot_columns().values() %}
    {% set hint = '; cast it in the query, or convert the table with CREATE OR REPLACE TABLE' %}
    {% do exceptions.raise_database_error(tidegate_unfit_message(target, column) ~ hint) %}
  {% endfor %}
  {{ return(default__snapshot_merge_sql(target, source, insert_cols)) }}
{% endmacro %}
