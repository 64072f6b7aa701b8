{{ config(refresh='schedule every 1 day') }}
select id, current_date() as today from {{ ref('paid') }}
