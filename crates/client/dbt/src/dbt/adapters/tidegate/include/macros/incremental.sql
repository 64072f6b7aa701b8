{# Incremental tables. Each strategy is one statement, and so one commit. #}

{% materialization incremental, adapter='tidegate' %}
  {% set relation = this.incorporate(type='table') %}
  {% set strategy_name = config.get('incremental_strategy') or 'merge' %}
  {% set strategy = adapter.get_incremental_strategy_macro(context, strategy_name) %}
  {% call tidegate_with_hooks(relation) %}
    {% set existing = load_cached_relation(relation) %}
    {% if not existing or not existing.is_table or should_full_refresh() %}
      {% do tidegate_replace(relation, sql) %}
    {% else %}
      {% if config.get('contract').enforced %}{% do get_assert_columns_equivalent(sql) %}{% endif %}
      {% set new_rows = make_temp_relation(relation) %}
      {% do run_query(create_temporary_view(new_rows, sql)) %}
      {% set on_schema_change = incremental_validate_on_schema_change(config.get('on_schema_change')) %}
      {% if on_schema_change == 'ignore' and strategy_name == 'merge' and tidegate_is_on('merge_with_schema_evolution') %}
        {% set on_schema_change = 'append_new_columns' %}
      {% endif %}
      {% set columns = process_schema_changes(on_schema_change, new_rows, relation) %}
      {% for column in adapter.widen_columns(relation, new_rows) %}
        {% set hint = '; cast it in the query, or run the model with --full-refresh' %}
        {% do exceptions.raise_database_error(tidegate_unfit_message(relation, column) ~ hint) %}
      {% endfor %}
      {% do tidegate_apply_config_changes(relation) %}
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

{# Gives an existing table the properties and constraints that the model has gained since the table was created. #}
{% macro tidegate_apply_config_changes(relation) %}
  {% if config.get('incremental_apply_config_changes', true) | lower != 'false' %}
    {# Setting a property again would activate one that an earlier release stored without effect. #}
    {% set properties = tidegate_properties_clause(relation, adapter.stored_properties(relation)) %}
    {% if properties %}{% do run_query('alter table ' ~ relation ~ ' set ' ~ properties) %}{% endif %}
    {% if config.get('contract').enforced %}
      {% do adapter.enforce_constraints(relation, tidegate_contract_constraints()) %}
    {% endif %}
  {% endif %}
{% endmacro %}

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

{% macro tidegate_is_on(setting) %}
  {{ return(config.get(setting) | lower == 'true') }}
{% endmacro %}

{% macro tidegate__get_incremental_merge_sql(arguments) %}
  {% set has_clauses = config.get('not_matched_condition') or config.get('not_matched_by_source_action') or tidegate_is_on('skip_not_matched_step') %}
  {{ default__get_incremental_merge_sql(arguments) if arguments.unique_key or has_clauses else get_incremental_append_sql(arguments) }}
{% endmacro %}

{# Has the options of dbt-databricks. It names the columns, because `*` fails once the model has lost one. #}
{% macro tidegate__get_merge_sql(target, source, unique_key, dest_columns, incremental_predicates=none) %}
  {% set stored = config.get('target_alias') or 'DBT_INTERNAL_DEST' %}
  {% set new = config.get('source_alias') or 'DBT_INTERNAL_SOURCE' %}
  {% set keys = tidegate_columns(unique_key, dest_columns) %}
  {% set updated = get_merge_update_columns(config.get('merge_update_columns'), config.get('merge_exclude_columns'), dest_columns) %}
  {% set unmatched_action = (config.get('not_matched_by_source_action') or '') | trim %}
  {% set updates = keys and not tidegate_is_on('skip_matched_step') %}
  {% set matches -%}
    {{ 'true' if keys else 'false' }}
    {%- for key in keys %} and {{ new }}.{{ key }} {{ tidegate_key_operator() }} {{ stored }}.{{ key }}{% endfor %}
    {%- for predicate in tidegate_list(incremental_predicates) %} and ({{ predicate }}){% endfor %}
  {%- endset %}
  {% if updates and tidegate_key_operator() == '<=>' %}
    {% set join = source ~ ' as ' ~ new ~ ' on ' ~ matches ~ ' ' ~ tidegate_condition('matched_condition') %}
    {% do tidegate_reject_repeated_null_keys(target, stored, keys, join) %}
  {% endif %}

  merge into {{ target }} as {{ stored }}
  using {{ source }} as {{ new }}
  on {{ matches }}
  {%- if updates %}
  when matched {{ tidegate_condition('matched_condition') }} then update set
    {%- for column in tidegate_columns(updated, dest_columns) %} {{ column }} = {{ new }}.{{ column }}{{ ',' if not loop.last }}{% endfor %}
  {%- endif %}
  {%- if not tidegate_is_on('skip_not_matched_step') %}
  when not matched {{ tidegate_condition('not_matched_condition') }} then insert ({{ dest_columns | join(', ', attribute='quoted') }})
    values ({% for column in dest_columns %}{{ new }}.{{ column.quoted }}{{ ', ' if not loop.last }}{% endfor %})
  {%- endif %}
  {#- Databricks ignores any other action, such as `ignore`. #}
  {%- if unmatched_action | lower == 'delete' or (unmatched_action | lower).startswith('update') %}
  when not matched by source {{ tidegate_condition('not_matched_by_source_condition') }} then {{ unmatched_action }}
  {%- endif %}
{% endmacro %}

{# The operator that compares unique keys. As on Databricks, a NULL matches a NULL by default. #}
{% macro tidegate_key_operator() %}
  {{ return('<=>' if adapter.project_flag('enable_truthy_nulls_equals_macro', default=true) else '=') }}
{% endmacro %}

{# A NULL does not identify a row, so one new row must not overwrite several that have it. `join` is the new rows with
   the condition of an update. They are computed an additional time only if the table repeats such a key. #}
{% macro tidegate_reject_repeated_null_keys(target, alias, keys, join) %}
  {% set repeated %}
    where {% for key in keys %}{{ alias }}.{{ key }} is null{{ ' or ' if not loop.last }}{% endfor %}
    group by {% for key in keys %}{{ alias }}.{{ key }}{{ ', ' if not loop.last }}{% endfor %}
    having count(*) > 1 limit 1
  {% endset %}
  {% set stored = 'select count(*) from ' ~ target ~ ' as ' ~ alias %}
  {% if run_query(stored ~ repeated).rows and run_query(stored ~ ' left semi join ' ~ join ~ repeated).rows %}
    {% do exceptions.raise_database_error(target ~ ': a new row has a NULL in its unique_key (' ~ keys | join(', ')
      ~ ') and would overwrite several stored rows; delete the duplicates, run the model with --full-refresh, or set '
      ~ '`flags: {enable_truthy_nulls_equals_macro: false}` in dbt_project.yml to add such rows instead') %}
  {% endif %}
{% endmacro %}

{# The items of a setting as SQL. One that names a column is quoted, and any other is an expression or already quoted. #}
{% macro tidegate_columns(setting, columns) %}
  {% set names, items = columns | map(attribute='name') | map('lower') | list, [] %}
  {% for item in tidegate_list(setting) | map('trim') if item %}
    {% do items.append(adapter.quote(item) if item | lower in names else item) %}
  {% endfor %}
  {{ return(items) }}
{% endmacro %}

{% macro tidegate_condition(setting) -%}
  {{ 'and (' ~ config.get(setting) ~ '\n)' if config.get(setting) }}
{%- endmacro %}

{% macro tidegate__get_merge_update_columns(update_columns, exclude_columns, dest_columns) %}
  {{ return(default__get_merge_update_columns(update_columns, exclude_columns, dest_columns)) }}
{% endmacro %}

{% macro tidegate__get_incremental_delete_insert_sql(arguments) %}
  {% set keys = tidegate_columns(arguments.unique_key, arguments.dest_columns) %}
  {% set predicates = tidegate_list(arguments.incremental_predicates) %}
  {% if not keys %}
    {{ get_incremental_append_sql(arguments) }}
  {% elif adapter.project_flag('use_replace_on_for_delete_insert', default=false) %}
    {% set selected = '(select * from ' ~ arguments.temp_relation ~ ' where ' ~ tidegate_all_of(predicates) ~ ')' %}
    {{ tidegate_replace_groups(dict(arguments, temp_relation=selected, incremental_predicates=none), keys, '<=>') }}
  {% else %}
    {{ tidegate_replace_groups(arguments, keys, tidegate_key_operator()) }}
  {% endif %}
{% endmacro %}

{% macro tidegate__get_incremental_insert_overwrite_sql(arguments) %}
  {% set groups = tidegate_list(config.get('partition_by', validator=validation.any[list, basestring])) %}
  {% if not groups and adapter.project_flag('use_replace_on_for_insert_overwrite', default=true) %}
    {% set groups = tidegate_list(config.get('liquid_clustered_by')) %}
  {% endif %}
  {% if groups %}
    {# Databricks ignores incremental_predicates in this strategy. #}
    {{ tidegate_replace_groups(dict(arguments, incremental_predicates=none), tidegate_columns(groups, arguments.dest_columns), '<=>') }}
  {% else %}
    insert overwrite {{ arguments.target_relation }} by name {{ tidegate_new_rows(arguments) }}
  {% endif %}
{% endmacro %}

{# dbt looks for this name, because the strategy is not one of its own. #}
{% macro get_incremental_replace_where_sql(arguments) %}
  {% set predicates = tidegate_list(arguments.incremental_predicates) %}
  insert into {{ arguments.target_relation }} by name
  {{ 'replace where ' ~ tidegate_all_of(predicates) if predicates }}
  {{ tidegate_new_rows(arguments) }}
{% endmacro %}

{% macro tidegate__get_incremental_microbatch_sql(arguments) %}
  insert into {{ arguments.target_relation }} by name
  replace where {{ config.get('event_time') }} >= timestamp '{{ model.batch.event_time_start }}'
    and {{ config.get('event_time') }} < timestamp '{{ model.batch.event_time_end }}'
    and {{ tidegate_all_of(tidegate_list(arguments.incremental_predicates)) }}
  {{ tidegate_new_rows(arguments) }}
{% endmacro %}

{% macro tidegate_all_of(predicates) -%}
  true{% for predicate in predicates %} and ({{ predicate }}){% endfor %}
{%- endmacro %}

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
    {%- for predicate in tidegate_list(arguments.incremental_predicates) %} and ({{ predicate }}){% endfor %}
  when matched then delete
  when not matched and not dbt_deletes then insert ({{ columns | join(', ') }})
    values ({% for column in columns %}dbt_value_{{ loop.index }}{{ ', ' if not loop.last }}{% endfor %})
{% endmacro %}
