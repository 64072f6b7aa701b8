{# Runs the body of a call block between the model's hooks. #}
{% macro tidegate_with_hooks(relation) %}
  {% do tidegate_reject_unsupported_settings() %}
  {% do run_hooks(pre_hooks, inside_transaction=false) %}
  {% do run_hooks(pre_hooks) %}
  {% do tidegate_run_header() %}
  {% do caller() %}
  {% do apply_grants(relation, config.get('grants'), should_revoke=false) %}
  {% do run_hooks(post_hooks) %}
  {% do run_hooks(post_hooks, inside_transaction=false) %}
{% endmacro %}

{% macro tidegate_run_header() %}
  {% if (config.get('sql_header') or '') | trim %}{% do run_query(config.get('sql_header')) %}{% endif %}
{% endmacro %}

{# Replaces dbt's macro, which sends COMMIT. #}
{% macro run_hooks(hooks, inside_transaction=true) %}
  {% for hook in hooks if hook.transaction == inside_transaction %}
    {% set rendered = render(hook.sql) | trim %}
    {% if rendered %}{% call statement() %}{{ rendered }}{% endcall %}{% endif %}
  {% endfor %}
{% endmacro %}

{% materialization view, adapter='tidegate' %}
  {% set relation = this.incorporate(type='view') %}
  {% call tidegate_with_hooks(relation) %}{% do tidegate_replace(relation, sql) %}{% endcall %}
  {{ return({'relations': [relation]}) }}
{% endmaterialization %}

{% materialization table, adapter='tidegate' %}
  {% set relation = this.incorporate(type='table') %}
  {% call tidegate_with_hooks(relation) %}{% do tidegate_replace(relation, sql) %}{% endcall %}
  {{ return({'relations': [relation]}) }}
{% endmaterialization %}

{% materialization materialized_view, adapter='tidegate' %}
  {% set relation = this.incorporate(type='materialized_view') %}
  {% call tidegate_with_hooks(relation) %}
    {% set existing = load_cached_relation(relation) %}
    {% set was_built = existing and existing.is_materialized_view %}
    {% set on_change = config.get('on_configuration_change') or 'apply' %}
    {% if not was_built or should_full_refresh() or on_change == 'apply' or adapter.has_query(relation, tidegate_create(relation, sql)) %}
      {% do tidegate_replace(relation, sql) %}
    {% else %}
      {% set report = tidegate_warn if on_change == 'continue' else exceptions.raise_compiler_error %}
      {% do report(relation ~ ' keeps its earlier query, because on_configuration_change is ' ~ on_change ~ '; run it with --full-refresh') %}
      {% do store_raw_result('main', message='skip ' ~ relation, code='skip', rows_affected=-1) %}
    {% endif %}
    {% if was_built and should_full_refresh() %}
      {% do store_result('main', response=adapter.execute('refresh materialized view ' ~ relation ~ ' full')[0]) %}
    {% endif %}
  {% endcall %}
  {{ return({'relations': [relation]}) }}
{% endmaterialization %}

{# Unlike dbt's seeds, these are replaced in one commit, so that no view sees an empty table. #}
{% materialization seed, adapter='tidegate' %}
  {% set relation = this.incorporate(type='table') %}
  {% set existing = load_cached_relation(relation) %}
  {% if existing and not existing.is_table %}{% do exceptions.relation_wrong_type(existing, 'table') %}{% endif %}
  {% set seed = load_agate_table() %}
  {% do store_result('agate_table', response='OK', agate_table=seed) %}
  {% call tidegate_with_hooks(relation) %}
    {% call(rows) adapter.with_seed_rows(seed, tidegate_staging_relation(relation)) %}
      {% set query %}
        select
        {%- for name in seed.column_names %}
          {%- set type = config.get('column_types', {}).get(name) or adapter.convert_type(seed, loop.index0) %}
          cast(c{{ loop.index0 }} as {{ type }}) as {{ adapter.quote(name | trim) }}{{ ',' if not loop.last }}
        {%- endfor %}
        from {{ rows }}
      {% endset %}
      {% do tidegate_replace(relation, query) %}
    {% endcall %}
    {% set count = seed.rows | length %}
    {% do store_raw_result('main', message='INSERT ' ~ count, code='INSERT', rows_affected=count) %}
  {% endcall %}
  {{ return({'relations': [relation]}) }}
{% endmaterialization %}

{% macro tidegate__get_binding_char() %}{{ return('?') }}{% endmacro %}

{# dbt-spark's clones require a file_format. #}
{% materialization clone, adapter='tidegate' %}
  {{ return(materialization_clone_default()) }}
{% endmaterialization %}

{% macro tidegate__can_clone_table() %}{{ return(false) }}{% endmacro %}
