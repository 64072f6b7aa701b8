select manager, sum(amount) as total
from {{ ref('paid') }} join {{ ref('regions') }} using (region)
group by manager
