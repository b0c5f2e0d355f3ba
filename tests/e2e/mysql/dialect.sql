-- One a line: a query, or expressions that are selected from all orders.
week(paid_at), week(paid_at, 1), week(paid_at, 2), week(paid_at, 3), week(paid_at, 4), week(paid_at, 5), week(paid_at, 6), week(paid_at, 7)
yearweek(paid_at), yearweek(paid_at, 3), DAYOFWEEK(paid_at), weekday(paid_at), extract(week from paid_at), extract(year_month from paid_at)
str_to_date(concat(yearweek(paid_at), ' Sunday'), '%X%V %W'), str_to_date(concat(yearweek(paid_at, 3), ' Monday'), '%x%v %W')
str_to_date(date_format(paid_at, '%e %b %y %h:%i %p'), '%e %b %y %h:%i %p'), str_to_date(channel, '%Y-%m-%d')
str_to_date(date_format(paid_at, '%Y-%m-%d %H'), '%Y-%m-%d %H'), str_to_date('2026-01-02 03:04:05.67', '%Y-%m-%d %T.%f')
last_day(paid_at), makedate(year(paid_at), buyer_id * 100), to_days(paid_at), from_days(to_days(paid_at) - 1)
paid_at + interval buyer_id month, paid_at - interval (buyer_id + 1) * 2 hour, date_add(paid_at, interval -1 day), paid_at + interval '1' quarter
adddate(paid_at, buyer_id), subdate(paid_at, interval 1 week), timestampadd(minute, buyer_id, paid_at), timestamp(date(paid_at))
timestampdiff(month, paid_at, '2020-02-28 12:00:00'), timestampdiff(DAY, '2020-01-01', paid_at), timestampdiff(year, '2020-01-03', paid_at)
UNIX_TIMESTAMP(paid_at) DIV 300 * 300 AS "time", from_unixtime(order_id * 99999), from_unixtime(order_id, '%i:%s')
time(paid_at), time_to_sec(paid_at), sec_to_time(buyer_id * 40000), time_format(timediff(paid_at, paid_at + interval 90 minute), '%H:%i')
convert_tz(paid_at, @@session.time_zone, '+05:30') shifted, cast(paid_at as char), concat(paid_at, '/', amount > 0), left(paid_at, 7)
1 + order_id * 3 div 2 div -buyer_id - 1, amount div 0.7, order_id mod 7, mod(amount, 4), 5--buyer_id, sign(amount)
truncate(amount, 1), truncate(order_id, -1), cast(amount as signed), convert(order_id, unsigned integer), cast(amount as decimal)
greatest(order_id, nullif(buyer_id, 0), 9), least(channel, 'm'), nullif(buyer_id, 0) <=> null, isnull(nullif(buyer_id, 1))
cast(pow(buyer_id, 3) + exp(2) + log(order_id) + log(2, order_id) + log10(order_id) + pi() as signed), sqrt(buyer_id) is null
substring(channel, buyer_id), substring(channel from buyer_id for 2), mid(channel, 2, buyer_id), left(channel, buyer_id), right(channel, buyer_id)
locate('.', channel), locate('.', channel, buyer_id), position('d' in channel), instr(channel, 'x'), length(channel), char_length(channel)
substring_index(channel, '.', buyer_id), replace(channel, '.', '--'), reverse(channel), repeat(channel, buyer_id), upper(channel), upper(order_id)
lpad(channel, 6, 'ab'), rpad(order_id, 4, '0'), trim(leading 'x' from channel), trim('x' from channel), concat_ws('-', nullif(buyer_id, 0), channel)
'it\'s', "say ""a\\b""", 'a' 'b' joined, x'c3a4' as `a ``b`, _utf8mb4'\%' 'x' as 'y', NULL, Channel, shop.orders.`AMOUNT`, 1 /*! + 1 */ two
amount > '1.5', order_id in ('1', '2'), channel = '1', buyer_id between '-1' and '1', amount < 0 || order_id = 1 && true, (amount > 0) = 1
select nullif(buyer_id, 0) b, count(*), SUM( amount > 0 ) from shop.orders where 1 and merchant_id = '42' group by b order by b limit 0, 3
select 1 + 1, t.*, 'last' from (select max(amount), count(*) n from `shop`.`orders`) t where `max(amount)` > 0
select sum(amount) over (order by nullif(buyer_id, 0) desc, order_id rows between 1 preceding and current row) from orders order by order_id
select channel, sum(amount) from orders group by channel with rollup having channel is null
select count(*) from (shop.orders a left join shop.orders b on a.order_id = b.buyer_id) where a.channel in (select 'web' from dual)
select order_id from orders where paid_at between from_unixtime(1500000000) and from_unixtime(1600000000) order by 1 limit 5 offset 2
select distinct(status) from orders order by null
date_format(paid_at, '%U %u %V %v %X %x')
order_id + '1'
'3' * buyer_id - '2'
