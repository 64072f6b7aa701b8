{# One CREATE OR REPLACE statement defines a relation with its comments and constraints, so that a failure changes
   nothing, and an unchanged view is left alone. #}

{% macro tidegate_create(relation, sql, is_trial=false) -%}
  {%- set has_contract = config.get('contract') and config.get('contract').enforced -%}
  {%- if has_contract -%}
    {%- do get_assert_columns_equivalent(sql) -%}
    {%- set sql = get_select_subquery(sql) -%}
  {%- elif relation.is_view and config.persist_column_docs() and model.columns -%}
    {#- A view's column list binds by position, so a `*` must not follow the columns of its input. -#}
    {%- set names = adapter.get_column_schema_from_query(sql) | join(', ', attribute='quoted') -%}
    {%- set sql = 'select ' ~ names ~ ' from (\n' ~ sql ~ '\n) as model_subq' -%}
  {%- endif -%}
  create or replace {{ relation.type | replace('_', ' ') }} {{ relation }}
  {%- if has_contract or (config.persist_column_docs() and model.columns) %}
    ({{ tidegate_column_definitions(relation, sql, has_contract and not relation.is_view) | join(',\n    ') }})
  {%- endif %}
  {%- if not relation.is_view %}
    {#- Packages pass BigQuery's mapping to every adapter that they do not know. #}
    {{ partition_cols('partitioned by') if config.get('partition_by') and config.get('partition_by') is not mapping }}
    {%- if config.get('liquid_clustered_by') %}
      cluster by ({{ tidegate_list(config.get('liquid_clustered_by')) | join(', ') }})
    {%- endif %}
    {%- if config.get('location_root') and not is_trial %}
      location {{ adapter.literal(config.get('location_root') ~ '/' ~ relation.identifier) }}
    {%- endif %}
  {%- endif %}
  {%- if config.persist_relation_docs() and model.description %}
    comment {{ adapter.literal(model.description) }}
  {%- endif %}
  {{ tidegate_properties_clause(relation) }}
  {%- if relation.is_materialized_view %}
    {{ tidegate_schedule_clause() if config.get('refresh') is none else config.get('refresh') or '' }}
  {%- endif %}
  as {{ sql }}
{% endmacro %}

{# As in Delta for Spark, the `options` of a table are properties too. #}
{% macro tidegate_properties_clause(relation, stored={}) -%}
  {%- set properties = {} -%}
  {%- if not relation.is_view -%}
    {%- do properties.update(config.get('options') or {}) -%}
    {%- if config.get('table_format') | lower == 'iceberg' -%}
      {%- do properties.update({'delta.universalFormat.enabledFormats': 'iceberg'}) -%}
    {%- endif -%}
  {%- endif -%}
  {%- do properties.update(config.get('tblproperties') or {}) -%}
  {%- for key, value in properties.items() if stored.get(key) != (value | lower if value is boolean else value | string) -%}
    {{ 'tblproperties (' if loop.first }}{{ adapter.literal(key) }} =
    {{- adapter.literal(value | lower if value is boolean else value | string) }}{{ ')' if loop.last else ', ' }}
  {%- endfor -%}
{%- endmacro %}

{# The `schedule` setting of dbt-databricks. Without one, a view follows its inputs. #}
{% macro tidegate_schedule_clause() -%}
  {%- set schedule = config.get('schedule') or {} -%}
  {%- if schedule is not mapping or schedule.get('cron') -%}
    {%- do tidegate_reject('schedule: ' ~ schedule, 'the view would change at other times; use `schedule: {every: 1 DAY}`') -%}
  {%- elif schedule.get('every') -%}
    schedule every {{ schedule.every }}
  {%- else -%}
    trigger on update{{ ' at most every interval ' ~ schedule.at_most_every if schedule.get('at_most_every') }}
  {%- endif -%}
{%- endmacro %}

{% macro tidegate_list(value) %}
  {{ return([value] if value is string else value or []) }}
{% endmacro %}

{# The model's description and constraints of a column. #}
{% macro tidegate_declared_column(name) %}
  {% for column in model.columns.values() if column.name.strip('`') | lower == name | lower %}
    {{ return(column) }}
  {% endfor %}
  {{ return({}) }}
{% endmacro %}

{# The constraints of the model, followed by those of its columns. #}
{% macro tidegate_contract_constraints() %}
  {% set constraints = model.constraints | list %}
  {% for column in model.columns.values() %}
    {% for constraint in column.get('constraints', []) %}
      {% do constraints.append(dict(constraint, columns=[adapter.quote(column.name.strip('`'))])) %}
    {% endfor %}
  {% endfor %}
  {{ return(constraints) }}
{% endmacro %}

{% macro tidegate_column_definitions(relation, sql, with_constraints) %}
  {% set definitions = [] %}
  {% set constraints = tidegate_contract_constraints() if with_constraints else [] %}
  {% for column in adapter.get_column_schema_from_query(sql) %}
    {% set declared = tidegate_declared_column(column.name) %}
    {% set words = [column.quoted] + ([column.data_type] if relation.is_table or with_constraints else []) %}
    {% set required = constraints | selectattr('type', 'eq', 'not_null') | sum(attribute='columns', start=[]) %}
    {% if column.name | lower in required | map('trim', '`') | map('lower') %}
      {% do words.append('not null') %}
    {% endif %}
    {% if config.persist_column_docs() and declared.get('description') %}
      {% do words.append('comment ' ~ adapter.literal(declared.description)) %}
    {% endif %}
    {% do definitions.append(words | join(' ')) %}
  {% endfor %}
  {% if relation.is_materialized_view and constraints | selectattr('type', 'eq', 'primary_key') | selectattr('warn_unenforced') | list %}
    {% do tidegate_warn(model.name ~ ': the primary key of a materialized view is not enforced') %}
  {% endif %}
  {{ return(definitions + adapter.render_raw_model_constraints(constraints)) }}
{% endmacro %}

{# Builds the model in place of any relation with its name. #}
{% macro tidegate_replace(relation, sql) %}
  {% set existing = load_cached_relation(relation) %}
  {% set definition = tidegate_create(relation, sql) %}
  {% if existing and existing.is_view != relation.is_view %}
    {# A view and a table cannot replace each other, so the old one is dropped only after a successful trial. #}
    {% set trial = tidegate_staging_relation(relation) %}
    {% do run_query(tidegate_create(trial, sql, is_trial=true)) %}
    {% do drop_relation(trial) %}
    {% call adapter.in_place_of(existing) %}{% call statement('main') %}{{ definition }}{% endcall %}{% endcall %}
  {% else %}
    {% if existing and existing.is_table and relation.is_materialized_view %}
      {% do run_query('set tidegate.materializedViews.replaceTables = true') %}
    {% endif %}
    {% call statement('main') %}{{ definition }}{% endcall %}
  {% endif %}
  {# dbt's cache would keep the previous type. #}
  {% do adapter.cache_dropped(relation) %}
  {% do adapter.cache_added(relation) %}
{% endmacro %}

{% macro tidegate_staging_relation(relation) %}
  {{ return(relation.replace_path(identifier=relation.identifier ~ '__dbt_tmp')) }}
{% endmacro %}

{% macro tidegate__create_table_as(temporary, relation, sql) -%}
  {%- if not temporary %}{% do tidegate_reject_unsupported_settings() %}{% endif -%}
  {{ create_temporary_view(relation, sql) if temporary else tidegate_create(relation.incorporate(type='table'), sql) }}
{%- endmacro %}

{% macro tidegate__create_view_as(relation, sql) -%}
  {%- do tidegate_reject_unsupported_settings() -%}
  {{ tidegate_create(relation.incorporate(type='view'), sql) }}
{%- endmacro %}

{% macro tidegate__make_temp_relation(base_relation, suffix) %}
  {{ return(spark__make_temp_relation(base_relation, suffix).incorporate(type='view')) }}
{% endmacro %}

{# The header has already run in this session, and DESCRIBE QUERY accepts only a query. #}
{% macro tidegate__get_empty_subquery_sql(select_sql, select_sql_header=none) %}
  {{ return(default__get_empty_subquery_sql(select_sql)) }}
{% endmacro %}
