// Node's mysql2: prints the tables, and one order. Argument: `execute` (prepared) or `query`.
import mysql from "mysql2/promise";

const { MYSQL_TCP_PORT: port, MYSQL_PWD: password } = process.env;
const connection = await mysql.createConnection({ host: "127.0.0.1", port, user: "bi", password, timezone: "Z" });
await connection.reset();
await connection.query("set time_zone = '+00:00'");
const ask = async (sql, values) => (await connection[process.argv[2]](sql, values))[0];
for (const table of await ask("show tables")) console.log(table.Tables_in_shop);
const orders = await ask(
  "select * from orders where merchant_id = ? and paid_at = ? and amount > ? and channel = ? limit ?",
  [42, new Date("2026-12-20T10:30:00.125Z"), 1.5, "it's a \\", 5],
);
for (const order of orders) console.log(order.paid_at.toISOString(), order.channel, order.amount);
await connection.end();
