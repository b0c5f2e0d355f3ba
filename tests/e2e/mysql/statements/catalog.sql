-- How tools list tables, columns and keys. Written for this test, in the forms that drivers use.
show databases;
show schemas;
show tables;
show tables from `shop`;
show full tables from `shop`;
show create table `shop`.`orders`;
show create table `gmv_hour`;
describe gmv_day;
describe `shop`.`gmv_hour`;
describe `shop`.`absent`;
-- the server refused: 1146 the table does not exist
describe `shop`.`select * from gmv_day where merchant_id = %(m)s`;
-- the server refused: 1146 the table does not exist
select schema_name found from INFORMATION_SCHEMA.SCHEMATA order by 1;
select default_collation_name from information_schema.schemata where schema_name = 'information_schema';
select word from information_schema.keywords where reserved = 1 order by word;
select table_name, null as owner, if(table_type = 'BASE TABLE', 'table', lower(table_type)) kind, table_comment
from information_schema.tables where table_schema = database() and table_name like '%' having kind in ('table', 'view') order by kind, table_name;
select column_name, case upper(data_type) when 'DECIMAL' then numeric_precision else character_maximum_length end width,
    locate('unsigned', column_type) > 0 as is_unsigned, numeric_scale, column_default, is_nullable, extra
from information_schema.columns where table_schema = 'shop' and table_name like 'gmv\_%' order by table_name, ordinal_position;
select t.table_name, t.table_comment, c.column_name, c.column_comment
from information_schema.tables t left join information_schema.columns c on c.table_schema = t.table_schema and c.table_name = t.table_name
where t.table_schema = 'shop';
select index_name, non_unique, seq_in_index, column_name, cardinality from information_schema.statistics
where table_schema = 'shop' and table_name = 'orders' order by non_unique, index_name, seq_in_index;
select distinct k.column_name, k.referenced_table_name, r.update_rule, r.delete_rule
from information_schema.key_column_usage k join information_schema.referential_constraints r on r.constraint_name = k.constraint_name
where k.table_schema = 'shop' and k.table_name = 'orders';
select 'text' as name, 255 as width, '\'' as prefix union select 'number', 19, null;
