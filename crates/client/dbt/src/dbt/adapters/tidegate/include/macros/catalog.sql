{# Lists schemas, relations and columns. #}

{% macro tidegate__generate_database_name(custom_database_name=none, node=none) %}
  {{ return(custom_database_name or target.database) }}
{% endmacro %}

{% macro tidegate_information_schema(database) -%}
  {{ adapter.quote((database or target.database).strip('`')) }}.information_schema
{%- endmacro %}

{% macro tidegate_name_in(column, names) -%}
  lower({{ column }}) in (
    {%- for name in names | unique %}{{ adapter.literal(name | lower) }}{{ ', ' if not loop.last }}{% endfor -%}
  )
{%- endmacro %}

{% macro tidegate_relation_type() -%}
  if(table_type in ('VIEW', 'MATERIALIZED_VIEW'), lower(table_type), 'table')
{%- endmacro %}

{% macro tidegate__list_schemas(database) %}
  {{ return(run_query('select schema_name from ' ~ tidegate_information_schema(database) ~ '.schemata')) }}
{% endmacro %}

{% macro tidegate__create_schema(relation) %}
  {# A schema exists as soon as it has a table. #}
{% endmacro %}

{% macro tidegate__list_relations_without_caching(relation) %}
  {% set query %}
    select table_catalog, table_name, table_schema, {{ tidegate_relation_type() }} as relation_type
    from {{ tidegate_information_schema(relation.database) }}.tables
    where {{ tidegate_name_in('table_schema', [relation.schema]) }}
  {% endset %}
  {{ return(run_query(query)) }}
{% endmacro %}

{% macro tidegate__get_columns_in_relation(relation) %}
  {{ return(adapter.get_columns_in_relation(relation)) }}
{% endmacro %}

{% macro tidegate__get_catalog(information_schema, schemas) %}
  {{ return(tidegate_catalog(information_schema.database, tidegate_name_in('table_schema', schemas))) }}
{% endmacro %}

{% macro tidegate__get_catalog_relations(information_schema, relations) %}
  {% set in_schemas = tidegate_name_in('table_schema', relations | map(attribute='schema')) %}
  {% set in_names = tidegate_name_in('table_name', relations | map(attribute='identifier')) %}
  {{ return(tidegate_catalog(information_schema.database, in_schemas ~ ' and ' ~ in_names)) }}
{% endmacro %}

{% macro tidegate_catalog(database, condition) %}
  {% set query %}
    select t.table_catalog as table_database, t.table_schema, t.table_name,
      {{ tidegate_relation_type() }} as table_type, t.comment as table_comment, c.column_name,
      c.ordinal_position as column_index, c.full_data_type as column_type, c.comment as column_comment,
      null as table_owner
    from (select * from {{ tidegate_information_schema(database) }}.tables where {{ condition }}) t
    join (select * from {{ tidegate_information_schema(database) }}.columns where {{ condition }}) c
      on c.table_schema = t.table_schema and c.table_name = t.table_name
    order by column_index
  {% endset %}
  {{ return(run_query(query)) }}
{% endmacro %}
