{# Incremental tables. Each strategy is one statement, and so one commit. #}

{% materialization incremental, adapter='tidegate' %}
  {% set relation = this.incorporate(type='table') %}
  {% set strategy = adapter.get_incremental_strategy_macro(context, config.get('incremental_strategy') or 'merge') %}
  {% call tidegate_with_hooks(relation) %}
    {% set existing = load_cached_relation(relation) %}
    {% if not existing or not existing.is_table or should_full_refresh() %}
      {% do tidegate_replace(relation, sql) %}
    {% else %}
      {% if config.get('contract').enforced %}{% do get_assert_columns_equivalent(sql) %}{% endif %}
      {% set new_rows = make_temp_relation(relation) %}
      {% do run_query(create_temporary_view(new_rows, sql)) %}
      {% set on_schema_change = incremental_validate_on_schema_change(config.get('on_schema_change')) %}
      {% set columns = process_schema_changes(on_schema_change, new_rows, relation) %}
      {% for column in adapter.widen_columns(relation, new_rows) %}
        {% set report = exceptions.raise_database_error if on_schema_change == 'sync_all_columns' else exceptions.warn %}
        {% do report(tidegate_unfit_message(relation, column) ~ '; run it with --full-refresh') %}
      {% endfor %}
      {% call statement('main') %}
        {# With --empty, a strategy that overwrites would delete the stored rows. #}
        {{ 'select * from ' ~ new_rows ~ ' limit 0' if flags.EMPTY else strategy({
          'target_relation': relation,
          'temp_relation': new_rows,
          'unique_key': config.get('unique_key'),
          'dest_columns': columns or adapter.get_columns_in_relation(relation),
          'incremental_predicates': config.get('predicates') or config.get('incremental_predicates'),
        }) }}
      {% endcall %}
      {% if on_schema_change == 'sync_all_columns' and not flags.EMPTY %}
        {% set removed = diff_columns(adapter.get_columns_in_relation(relation), columns) %}
        {% do alter_relation_add_remove_columns(relation, none, removed) %}
      {% endif %}
      {% do persist_docs(relation, model) %}
    {% endif %}
  {% endcall %}
  {{ return({'relations': [relation]}) }}
{% endmaterialization %}

{# Columns are dropped only after the new rows have committed, so that a failed run loses no values. A column that cannot
   take its new type stays as it is, if it can hold the new values. #}
{% macro tidegate__sync_column_schemas(on_schema_change, relation, changes) %}
  {% for change in changes.new_target_types if on_schema_change == 'sync_all_columns' %}
    {% do adapter.try_alter_type(relation, change.column_name, change.new_type) %}
  {% endfor %}
  {% do create_columns(relation, changes.source_not_in_target) %}
{% endmacro %}

{# Replaces dbt's macro, which is case-sensitive. #}
{% macro diff_columns(source_columns, target_columns) %}
  {% set known, missing = target_columns | map(attribute='name') | map('lower') | list, [] %}
  {% for column in source_columns if column.name | lower not in known %}{% do missing.append(column) %}{% endfor %}
  {{ return(missing) }}
{% endmacro %}

{% macro tidegate_unfit_message(relation, column) -%}
  {{ relation }}: column {{ column.name }} cannot hold its new {{ column.dtype }} values exactly, and cannot be widened
{%- endmacro %}

{% macro tidegate_new_rows(arguments) -%}
  select {{ arguments.dest_columns | join(', ', attribute='quoted') }} from {{ arguments.temp_relation }}
{%- endmacro %}

{% macro tidegate__get_incremental_append_sql(arguments) %}
  insert into {{ arguments.target_relation }} by name {{ tidegate_new_rows(arguments) }}
{% endmacro %}

{% macro tidegate__get_incremental_merge_sql(arguments) %}
  {{ default__get_incremental_merge_sql(arguments) if arguments.unique_key else get_incremental_append_sql(arguments) }}
{% endmacro %}

{# dbt-spark assigns `*`, which fails once the model has lost a column. #}
{% macro tidegate__get_merge_sql(target, source, unique_key, dest_columns, incremental_predicates=none) %}
  {{ return(default__get_merge_sql(target, source, unique_key, dest_columns, incremental_predicates)) }}
{% endmacro %}

{% macro tidegate__get_merge_update_columns(update_columns, exclude_columns, dest_columns) %}
  {{ return(default__get_merge_update_columns(update_columns, exclude_columns, dest_columns)) }}
{% endmacro %}

{% macro tidegate__get_incremental_delete_insert_sql(arguments) %}
  {% if arguments.unique_key %}
    {% set equals = '<=>' if adapter.behavior.enable_truthy_nulls_equals_macro.no_warn else '=' %}
    {{ tidegate_replace_groups(arguments, tidegate_list(arguments.unique_key), equals) }}
  {% else %}
    {{ get_incremental_append_sql(arguments) }}
  {% endif %}
{% endmacro %}

{% macro tidegate__get_incremental_insert_overwrite_sql(arguments) %}
  {% set partition_by = config.get('partition_by', validator=validation.any[list, basestring]) %}
  {% if partition_by %}
    {{ tidegate_replace_groups(arguments, tidegate_list(partition_by), '<=>') }}
  {% else %}
    insert overwrite {{ arguments.target_relation }} by name {{ tidegate_new_rows(arguments) }}
  {% endif %}
{% endmacro %}

{% macro tidegate__get_incremental_microbatch_sql(arguments) %}
  insert into {{ arguments.target_relation }} by name
  replace where {{ config.get('event_time') }} >= timestamp '{{ model.batch.event_time_start }}'
    and {{ config.get('event_time') }} < timestamp '{{ model.batch.event_time_end }}'
  {{ tidegate_new_rows(arguments) }}
{% endmacro %}

{# Inserts the new rows, and deletes the stored rows with their keys. The source has an extra row for each key, which
   alone can match. Its columns are renamed, so that a predicate need not qualify those of the table. #}
{% macro tidegate_replace_groups(arguments, keys, equals) %}
  {% set columns = arguments.dest_columns | map(attribute='quoted') | list %}
  merge into {{ arguments.target_relation }} as DBT_INTERNAL_DEST
  using (
    select false as dbt_deletes
      {%- for key in keys %}, null as dbt_key_{{ loop.index }}{% endfor %}
      {%- for column in columns %}, {{ column }} as dbt_value_{{ loop.index }}{% endfor %}
    from {{ arguments.temp_relation }}
    union all
    select true, *{{ ', null' * columns | length }}
    from (select distinct {{ keys | join(', ') }} from {{ arguments.temp_relation }})
  ) as DBT_INTERNAL_SOURCE
  on dbt_deletes
    {%- for key in keys %} and ({{ key }}) {{ equals }} dbt_key_{{ loop.index }}{% endfor %}
    {%- for predicate in arguments.incremental_predicates or [] %} and ({{ predicate }}){% endfor %}
  when matched then delete
  when not matched and not dbt_deletes then insert ({{ columns | join(', ') }})
    values ({% for column in columns %}dbt_value_{{ loop.index }}{{ ', ' if not loop.last }}{% endfor %})
{% endmacro %}
