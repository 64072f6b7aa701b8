{# Warnings for a model that builds other rows than it does on Databricks. #}

{% macro tidegate_warn(message) %}
  {% do adapter.note_warning(message) %}
  {% do exceptions.warn(message) %}
{% endmacro %}

{% macro tidegate_warn_of_differences() %}
  {% set columns = model.get('columns', {}).values() %}
  {% set ignored = {
    'row_filter': config.get('row_filter'),
    'column_mask': columns | selectattr('column_mask') | list,
  } %}
  {% for name, is_set in ignored.items() if is_set %}
    {% do tidegate_warn(model.name ~ ': ' ~ name ~ ' is ignored, so readers can see rows and values that Databricks would withhold') %}
  {% endfor %}
  {% if config.get('persist_constraints') and not config.get('contract').enforced %}
    {% do tidegate_warn(model.name ~ ': persist_constraints is ignored, so no constraint rejects a row; enforce a contract instead') %}
  {% endif %}
{% endmacro %}
