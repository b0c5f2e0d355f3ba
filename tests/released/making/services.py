"""Makes the archive of `up` on Kafka, Redis and MariaDB: one table captured, one sent."""

import time

from compat.process import Node, now
from compat.services import Services, statements, with_ports
from making.made import HERE, Made, pack

SALES = """create table sales (
  sale bigint primary key, shop varchar(64) not null, state varchar(16), channel varchar(64), price decimal(18,4),
  customer int, weight double, gift boolean, due date, sold_at datetime(6)
) default charset utf8mb4 collate utf8mb4_bin;"""
CARTS = """create table carts (id int primary key, state varchar(16), paid datetime);
create table cart_items (id int primary key, cart int, seller int not null, price decimal(12,2));
insert into carts select seq, 'new', '2026-11-01' + interval seq hour from seq_1_to_40;
insert into cart_items select seq, seq % 45, seq % 3, seq * 1.25 from seq_1_to_200;"""
# For the check. The log has one side of each change; the other must come from the stored index.
INHERITED = {
    "change": "update carts set state = 'shipped' where id % 3 = 0; delete from carts where id = 7;"
    " insert into carts values (42, 'late', '2026-11-02');"
    " update cart_items set cart = cart + 1, price = price + 9 where id % 7 = 0;",
    "sql": "select seller, cart_state, sum(total) from sold_day group by 1, 2 order by 1, 2",
    "truth": "select seller, state, sum(price) from cart_items join carts on carts.id = cart where price > 10"
    " group by 1, 2 order by 1, 2",
}
# Logs, and what scripts/services writes at each start: they name folders of the machine.
OF_THE_MACHINE = ["**/log", "**/pid", "mariadb/install.log", "kafka/format.log", "kafka/server.properties"]


def make_services(binary, release, scratch):
    made = Made(scratch / "services", 3)
    services = Services(made.folder / "stored")
    try:
        services.call("start")
        config = made.folder / "config.toml"
        text = config.read_text() + "\n" + (HERE / "services.toml").read_text()
        config.write_text(with_ports(text, services.ports()))
        services.sql(SALES + CARTS)
        fill(made, services, binary)
    finally:
        services.call("stop")
    for pattern in OF_THE_MACHINE:
        for file in services.folder.glob(pattern):
            file.unlink()
    pack(made.folder, release)


def fill(made, services, binary):
    def capture(count):
        services.sql(statements(made.change("sales", count)))

    capture(600)
    node = Node(binary, made.folder)
    for part in range(8):
        capture(90)
        made.send(node, "stays", 60, f"services/{part}" if part % 2 else None)
    node.settled("select * from turnover_day", now())
    node.stop()
    # Some that are read only after the next start.
    capture(80)
    services.sql("update carts set state = 'paid' where id % 2 = 0; delete from cart_items where id % 11 = 0;")
    node.start()
    for part in range(8, 16):
        capture(40)
        made.send(node, "stays", 40, f"services/{part}" if part % 2 else None)
    # Snapshots are written, and what is in them is forgotten elsewhere.
    time.sleep(5)
    capture(30)
    made.send(node, "stays", 30, "services/last")
    answers = made.ask(node)
    node.stop()
    assert node.process.returncode == 0
    made.write(answers | {"inherited": [INHERITED]})
