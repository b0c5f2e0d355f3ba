-- Runs at MariaDB's first start, after the image has made the user `holdfast`.
create database if not exists shop;
create table shop.orders (
    order_id bigint primary key,
    merchant_id int not null,
    status varchar(16),
    channel varchar(16),
    amount decimal(12,2),
    buyer_id bigint,
    paid_at datetime
);
insert into shop.orders values (1, 42, 'paid', 'web', 12.50, 7, utc_timestamp());

grant select on shop.* to holdfast@'%';
grant replication slave, binlog monitor on *.* to holdfast@'%';
