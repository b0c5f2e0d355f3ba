-- Foreign keys as Magento has them around its orders, and then every other kind.
create table website (id smallint unsigned primary key);
create table store (id smallint unsigned primary key, website_id smallint unsigned not null,
    foreign key (website_id) references website (id) on delete cascade);
create table customer (id int unsigned primary key, store_id smallint unsigned, website_id smallint unsigned,
    foreign key (store_id) references store (id) on delete set null,
    foreign key (website_id) references website (id) on delete set null);
create table sales_order (id int unsigned primary key, store_id smallint unsigned, customer_id int unsigned,
    grand_total decimal(20,4), created_at timestamp null,
    foreign key (store_id) references store (id) on delete set null,
    foreign key (customer_id) references customer (id) on delete set null);
create table sales_order_item (id int unsigned primary key, order_id int unsigned not null, store_id smallint unsigned,
    foreign key (order_id) references sales_order (id) on delete cascade,
    foreign key (store_id) references store (id) on delete set null);
create table category (id int primary key, parent_id int, foreign key (parent_id) references category (id) on delete cascade);
create table product (sku varchar(9) primary key);
create table stock (sku varchar(9) primary key, foreign key (sku) references product (sku) on delete cascade on update cascade);
create table reservation (id int primary key, sku varchar(9),
    foreign key (sku) references stock (sku) on delete cascade on update set null);
