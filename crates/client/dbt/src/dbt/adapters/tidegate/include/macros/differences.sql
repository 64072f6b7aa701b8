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

  {% set name = target.type == 'tidegate' and model.get('compiled_code') and adapter.double_quoted_column(model.compiled_code) %}
  {% if name %}
    {% do tidegate_warn(model.name ~ ': "' ~ name ~ '" is a string, and not the column of that name; if a package wrote it, '
      ~ 'set `target_type: spark` in the profile, and otherwise use backticks for the column or single quotes for the string') %}
  {% endif %}
{% endmacro %}

{# Whether the project has chosen the behavior of Databricks. If it has not decided, a model that `differs` warns. #}
{% macro tidegate_follows_flag(flag, differs, difference) %}
  {% set choice = adapter.project_flag(flag) %}
  {% if choice is none and differs %}
    {% do tidegate_warn((model.name ~ ': ' if model else '') ~ difference ~ '; set `flags: {' ~ flag ~ ': true}` in dbt_project.yml to get that, '
      ~ 'or false to keep this') %}
  {% endif %}
  {{ return(choice) }}
{% endmacro %}

{# The operator that compares unique keys. Only a table with a NULL in a key pays for a second query. #}
{% macro tidegate_key_operator(stored, new_rows, keys) %}
  {% set flag = 'enable_truthy_nulls_equals_macro' %}
  {% if adapter.behavior[flag].no_warn %}{{ return('<=>') }}{% endif %}
  {% set with_null %}where {% for key in keys %}({{ key }}) is null{{ ' or ' if not loop.last }}{% endfor %}{% endset %}
  {% set stored_keys = 'select ' ~ keys | join(', ') ~ ' from ' ~ stored ~ ' ' ~ with_null %}
  {% set new_keys = 'select ' ~ keys | join(', ') ~ ' from ' ~ new_rows ~ ' ' ~ with_null %}
  {% set differs = adapter.project_flag(flag) is none
    and run_query(stored_keys ~ ' limit 1').rows
    and run_query(stored_keys ~ ' intersect ' ~ new_keys ~ ' limit 1').rows %}
  {% do tidegate_follows_flag(flag, differs, 'a row with a NULL in its unique_key was added again, whereas Databricks replaces it') %}
  {{ return('=') }}
{% endmacro %}
