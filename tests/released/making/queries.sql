-- What people ask, a line each: every metric table wholly, and the words of the SQL that holdfast knows.
select * from turnover_hour order by window_start, shop, channel
select * from turnover_day order by window_start, shop, channel
select * from parcels_minute order by window_start, shop
select * from parcels_day order by window_start, shop
select * from nights_hour order by window_start, house, country
select * from nights_day order by window_start, house, country
select sum(sales) as sales, sum(total) as total, min(least) as least, max(most) as most from turnover_hour
select shop, sum(total) as total from turnover_day group by shop order by total desc, shop limit 7 offset 2
select shop as "the shop", channel, sales * 2 + 1 as odd, total / sales as share, -total % 7 as rest from turnover_day where shop = '東京店' order by window_start, channel nulls first
select channel, count(*) as hours, avg(mean) as mean, count(distinct shop) as shops from turnover_hour where window_start >= '2026-11-01' and window_start < timestamp '2026-11-02 05:00:00' group by channel having sum(sales) > 3 order by channel desc nulls last
select date_trunc('day', window_start) as day, extract(hour from window_start) as hour, sum(sales) as sales from turnover_hour where shop in ('shop-0', 'shop-1', 'O''Brien & Söhne') group by date_trunc('day', window_start), extract(hour from window_start) order by 1, 2
select upper(shop) as a, lower(shop) as b, length(shop) as c, substr(shop, 2, 3) as d, concat(shop, '/', coalesce(channel, '-')) as e, trim('  x ') as f, nullif(channel, 'web') as g from turnover_day where shop like '%é%' or shop ilike 'МАГАЗИН%' order by window_start, shop, channel
select case when total > 10000000 then 'large' when total is null then 'none' else 'small' end as size, count(*) as groups, round(avg(total), 2) as mean, ceil(max(total)) as above, floor(min(total)) as below, abs(min(least)) as least from turnover_hour group by case when total > 10000000 then 'large' when total is null then 'none' else 'small' end order by size
select house, sum(paid) as paid, sum(nights) as nights, max(most_paid) as most, sum(paid) is null as unpaid from nights_day where house between -10 and 5 and country is distinct from 'PL' group by house order by house
select window_start, house, cast(mean_nights as decimal(10,2)) as nights, cast(house as text) as name, paid::decimal(38,2) as rounded from nights_day where not (country = 'SE' or country is null) and house <> 3 order by window_start, house, country
select window_start + interval '1 day' as tomorrow, first_due, last_sale, lightest, heaviest from parcels_day where first_due > date '2026-11-03' order by window_start, shop limit 20
select date_part('dow', window_start) as weekday, sum(parcels) as parcels, sum(kilos) as kilos from parcels_minute group by date_part('dow', window_start) order by weekday
select count(*) as rows from parcels_minute where shop = 'nobody'
select shop, sales from turnover_day where sales > 1 and shop >= 'shop-2' and shop not in ('shop-3') order by sales desc, shop, window_start, channel limit 10
select state, count(*) as sales, sum(price) as total from sales group by state order by state
select s.shop, count(*) as sales, max(t.total) as total from sales s join (select shop, sum(total) as total from turnover_day group by shop) t on t.shop = s.shop group by s.shop order by s.shop
with houses as (select house, sum(nights) as nights from stays group by house) select house, nights, rank() over (order by nights desc) as place from houses order by house
select shop from turnover_day t where exists (select 1 from parcels_day p where p.shop = t.shop) union select 'nobody' order by 1
select shop, sum(weight) as weight, round(stddev_pop(customer), 3) as spread, string_agg(distinct state, '/' order by state) as states from sales group by shop order by shop
select count(*) as sales from sales where channel = 'WEB' collate utf8mb4_general_ci
select distinct shop, regexp_substr(shop, '[0-9]+') as a, regexp_replace(shop, '[aeo]', '_') as b, json_quote(shop) as c, json_value('{"a": [1, 2]}', '$.a[last]') as d from turnover_day where regexp_like(shop, '^SHOP', 'i') order by shop
with recursive numbers (n) as (select 1 union all select n + 1 from numbers where n < 5) select n, count(house) as stays from numbers left join stays on house = n group by n order by n
select n, count(house) as stays from generate_series(1, 9, 2) as numbers (n) left join stays on nights = n group by n order by n
select shop, measure(turnover.total) as total, measure(turnover.customers) as customers from measures_day group by shop order by shop
select sale, price / 7 * 100 as share, sec_to_time(customer) as span from sales order by sale limit 10
