{# The settings of dbt-databricks and dbt-spark that decide which rows a model has or shows, and that Tidegate lacks. #}

{% macro tidegate_warn(message) %}
  {% do adapter.note_warning(message) %}
  {% do exceptions.warn(message) %}
{% endmacro %}

{% macro tidegate_reject_unsupported_settings() %}
  {% set exposure = 'readers would see what Databricks withholds; put the rule into the query instead' %}
  {% if config.get('row_filter') %}
    {% do tidegate_reject('row_filter', exposure) %}
  {% endif %}
  {% if model.get('columns', {}).values() | selectattr('column_mask') | list %}
    {% do tidegate_reject('column_mask', exposure) %}
  {% endif %}
  {% if config.get('persist_constraints') and tidegate_has_unenforced_constraints() %}
    {% do tidegate_reject('persist_constraints', 'no constraint would reject a row; declare the constraints in an enforced contract instead') %}
  {% endif %}

  {% set file_format = config.get('file_format') | lower %}
  {% if file_format == 'hudi' and (config.get('unique_key') or config.get('options')) %}
    {% do tidegate_reject('file_format: hudi', 'its record key would not replace rows; remove it, and use the merge strategy') %}
  {% elif file_format == 'jdbc' %}
    {% do tidegate_reject('file_format: jdbc', 'the rows would not reach the database; remove it to build a Delta table') %}
  {% endif %}
{% endmacro %}

{% macro tidegate_reject(setting, consequence) %}
  {% do exceptions.raise_compiler_error(model.name ~ ': ' ~ setting ~ ' is not supported, so ' ~ consequence) %}
{% endmacro %}

{# Whether `persist_constraints` makes Databricks enforce a constraint that no contract has. It skips views. #}
{% macro tidegate_has_unenforced_constraints() %}
  {% if config.get('materialized') not in ('table', 'incremental', 'snapshot') %}{{ return(false) }}{% endif %}
  {% set has_contract = config.get('contract') and config.get('contract').enforced %}
  {% for owner in [model] + model.get('columns', {}).values() | list %}
    {% set meta = dict(owner.get('meta') or {}, **(owner.get('config') or {}).get('meta') or {}) %}
    {% set declared = owner.get('constraints', []) | selectattr('type', 'in', ['not_null', 'check', 'custom']) | list %}
    {% if meta.get('constraints' if loop.first else 'constraint') or (declared and not has_contract) %}
      {{ return(true) }}
    {% endif %}
  {% endfor %}
  {{ return(false) }}
{% endmacro %}
