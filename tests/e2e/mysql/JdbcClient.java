import java.math.BigDecimal;
import java.sql.*;
import java.time.Instant;
import java.util.*;

/** A JDBC driver: prints the tables, and one order. Arguments: the scheme, and the driver's options. */
public class JdbcClient {
    static List<String> column(ResultSet rows, String name) throws SQLException {
        var values = new ArrayList<String>();
        while (rows.next()) values.add(rows.getString(name));
        return values;
    }

    static void expect(Object found, String expected) {
        if (!found.toString().equals(expected)) throw new AssertionError(found + " is not " + expected);
    }

    static void list(DatabaseMetaData catalog) throws SQLException {
        column(catalog.getTables("shop", null, "%", new String[] {"TABLE", "VIEW"}), "TABLE_NAME").forEach(System.out::println);
        expect(column(catalog.getCatalogs(), "TABLE_CAT"), "[information_schema, shop]");
        expect(column(catalog.getColumns("shop", null, "gmv_day", "%"), "TYPE_NAME"), "[TIMESTAMP, BIGINT, VARCHAR, BIGINT, DECIMAL, DECIMAL, BIGINT]");
        expect(column(catalog.getColumns("shop", null, "orders", "amount"), "NULLABLE"), "[1]");
        expect(column(catalog.getPrimaryKeys("shop", null, "orders"), "COLUMN_NAME"), "[merchant_id, order_id]");
        expect(column(catalog.getImportedKeys("shop", null, "orders"), "FK_NAME"), "[]");
    }

    static void prepare(Connection connection) throws SQLException {
        var query = connection.prepareStatement(
            "select paid_at, channel, amount from orders where merchant_id = ? and paid_at = ? and amount > ? and channel = ?");
        expect(query.getMetaData().getPrecision(3) + "," + query.getMetaData().getScale(3), "12,2");
        query.setLong(1, 42);
        query.setTimestamp(2, Timestamp.from(Instant.parse("2026-12-20T10:30:00.125Z")));
        query.setBigDecimal(3, new BigDecimal("1.50"));
        query.setCharacterStream(4, new java.io.StringReader("it's a \\"));
        for (var rows = query.executeQuery(); rows.next(); ) {
            System.out.println(rows.getTimestamp(1).toInstant() + " " + rows.getString(2) + " " + rows.getBigDecimal(3));
        }
    }

    static void limit(Statement statement) throws SQLException {
        statement.setMaxRows(3);
        statement.setFetchSize(2);
        expect(column(statement.executeQuery("select order_id from orders order by 1"), "order_id"), "[1, 2, 3]");
        expect(column(statement.executeQuery("select order_id from orders where amount < 0"), "order_id"), "[]");
        statement.setQueryTimeout(1);
        try {
            statement.executeQuery("select sleep(9)");
            throw new AssertionError("the query was not stopped");
        } catch (SQLException stopped) {
            if (!(stopped instanceof SQLTimeoutException) && stopped.getErrorCode() != 1317) throw stopped;
        }
    }

    public static void main(String[] arguments) throws SQLException {
        TimeZone.setDefault(TimeZone.getTimeZone("Europe/Berlin"));
        var url = "jdbc:%s://127.0.0.1:%s/shop?%s".formatted(arguments[0], System.getenv("MYSQL_TCP_PORT"), arguments[1]);
        try (var connection = DriverManager.getConnection(url, "bi", System.getenv("MYSQL_PWD"))) {
            connection.setReadOnly(true);
            connection.setAutoCommit(false);
            list(connection.getMetaData());
            prepare(connection);
            limit(connection.createStatement());
            connection.rollback();
        }
    }
}
