{# Changes and drops existing relations. #}

{% macro tidegate__drop_relation(relation) %}
  {% do run_query('drop ' ~ relation.type | replace('_', ' ') ~ ' if exists ' ~ relation.render()) %}
{% endmacro %}

{% macro tidegate__alter_relation_add_remove_columns(relation, add_columns, remove_columns) %}
  {% do create_columns(relation, add_columns or []) %}
  {% if remove_columns %}
    {% call statement() %}
      alter table {{ relation }} drop columns ({{ remove_columns | join(', ', attribute='quoted') }})
    {% endcall %}
  {% endif %}
{% endmacro %}

{% macro tidegate__alter_column_type(relation, column_name, new_column_type) %}
  {% call statement('alter_column_type') %}
    alter table {{ relation }} alter column {{ adapter.quote(column_name) }} type {{ new_column_type }}
  {% endcall %}
{% endmacro %}

{% macro tidegate__persist_docs(relation, model, for_relation, for_columns) %}
  {% do default__persist_docs(relation, model, for_relation, for_columns) %}
{% endmacro %}

{% macro tidegate__alter_relation_comment(relation, comment) %}
  comment on table {{ relation }} is {{ adapter.literal(comment) }}
{% endmacro %}

{% macro tidegate__alter_column_comment(relation, columns) %}
  {% for column in columns.values() if column.description %}
    {{ 'alter table ' ~ relation ~ ' alter column' if loop.first else ',' }}
    {{ adapter.quote(column.name) }} comment {{ adapter.literal(column.description) }}
  {% endfor %}
{% endmacro %}

{% macro tidegate__apply_grants(relation, grant_config, should_revoke=true) %}
  {% if grant_config %}
    {% do tidegate_warn(relation ~ ': grants were not applied, because the roles of a token decide its access') %}
  {% endif %}
{% endmacro %}
