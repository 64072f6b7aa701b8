{# The cross-database macros whose dbt-spark versions lose fractions of seconds, order or backslashes. #}

{% macro tidegate__dateadd(datepart, interval, from_date_or_timestamp) -%}
  timestampadd({{ datepart }}, {{ interval }}, {{ from_date_or_timestamp }})
{%- endmacro %}

{# Counts the boundaries between two times. dbt's weeks start on Sunday, a day before those of date_trunc and Databricks. #}
{% macro tidegate__datediff(first_date, second_date, datepart) -%}
  {%- set shifts = datepart | lower == 'week' and not adapter.project_flag('use_databricks_functions', default=false) -%}
  timestampdiff({{ datepart }}
  {%- for time in [first_date, second_date] -%}
    , date_trunc('{{ datepart }}', cast({{ time }} as timestamp){{ ' + interval 1 day' if shifts }})
  {%- endfor %})
{%- endmacro %}

{% macro tidegate__listagg(measure, delimiter_text, order_by_clause, limit_num) -%}
  {%- if limit_num -%}
    array_join(slice(array_agg({{ measure }} {{ order_by_clause or '' }}), 1, {{ limit_num }}), {{ delimiter_text }})
  {%- else -%}
    listagg({{ measure }}, {{ delimiter_text }}){{ ' within group (' ~ order_by_clause ~ ')' if order_by_clause }}
  {%- endif -%}
{%- endmacro %}

{% macro tidegate__split_part(string_text, delimiter_text, part_number) -%}
  {%- set part -%}split_part({{ string_text }}, {{ delimiter_text }}, {{ part_number }}){%- endset -%}
  {%- if adapter.project_flag('use_databricks_functions', default=false) -%}
    case when length({{ string_text }}) - length(replace({{ string_text }}, {{ delimiter_text }}, ''))
      >= (abs({{ part_number }}) - 1) * length({{ delimiter_text }}) then {{ part }} end
  {%- else -%}
    {{ part }}
  {%- endif -%}
{%- endmacro %}

{% macro tidegate__escape_single_quotes(expression) -%}
  {{ adapter.literal(expression | string)[1:-1] }}
{%- endmacro %}

{# A unit test writes a nested value as an expression in a string, which dbt has escaped. #}
{% macro tidegate__safe_cast(field, type) -%}
  {%- if cast_from_string_unsupported_for(type) and field is string and field.startswith("'") -%}
    cast({{ field[1:-1].encode('ascii', 'backslashreplace').decode('unicode_escape') }} as {{ type }})
  {%- else -%}
    try_cast({{ field }} as {{ type }})
  {%- endif -%}
{%- endmacro %}
