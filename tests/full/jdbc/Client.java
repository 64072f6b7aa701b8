import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.math.BigDecimal;
import java.sql.*;
import java.util.ArrayList;
import java.util.List;

/** Uses the driver as an application or a database tool would. */
public class Client {
  public static void main(String[] arguments) throws Exception {
    String url = "jdbc:arrow-flight-sql://127.0.0.1:" + arguments[0] + "?token=" + arguments[1] + "&useEncryption=false";
    try (Connection connection = DriverManager.getConnection(url)) {
      connection.createStatement().executeUpdate("CREATE TABLE items (id BIGINT PRIMARY KEY, name STRING,"
          + " price DECIMAL(8, 2), stock INT, sold BOOLEAN, day DATE, seen TIMESTAMP, weight DOUBLE)");
      parameters(connection);
      metadata(connection.getMetaData());
      views(connection);
    } catch (Throwable error) {
      // The driver's threads would keep the process alive.
      error.printStackTrace();
      System.exit(1);
    }
    System.exit(0);
  }

  static void parameters(Connection connection) throws SQLException {
    PreparedStatement insert = connection.prepareStatement("INSERT INTO items VALUES (?, ?, ?, ?, ?, ?, ?, ?)");
    for (long id = 1; id <= 2; id++) {
      insert.setLong(1, id);
      insert.setString(2, "it's " + id);
      insert.setBigDecimal(3, id == 1 ? new BigDecimal("1.25") : null);
      insert.setInt(4, 7);
      insert.setBoolean(5, true);
      insert.setDate(6, Date.valueOf("2025-02-03"));
      insert.setTimestamp(7, Timestamp.valueOf("2025-02-03 04:05:06"));
      insert.setDouble(8, 0.5);
      insert.addBatch();
    }
    insert.executeBatch();
    insert.close();

    PreparedStatement update = connection.prepareStatement("UPDATE items SET price = price + ? WHERE id = ?");
    update.setBigDecimal(1, new BigDecimal("2.50"));
    update.setLong(2, 1);
    expect(1, update.executeUpdate());
    update.close();

    PreparedStatement select = connection.prepareStatement(
        "SELECT name, day, seen FROM items WHERE id = ? AND stock BETWEEN ? AND ? AND name LIKE ? LIMIT ?");
    for (long id = 1; id <= 2; id++) {
      select.setLong(1, id);
      select.setInt(2, 5);
      select.setInt(3, 9);
      select.setString(4, "it%");
      select.setInt(5, 10);
      expect(true, select.execute());
      ResultSet rows = select.getResultSet();
      expect(true, rows.next());
      expect("it's " + id, rows.getString("name"));
      expect(Date.valueOf("2025-02-03"), rows.getDate("day"));
      expect(Timestamp.valueOf("2025-02-03 04:05:06"), rows.getTimestamp("seen"));
      expect(false, rows.next());
    }
    select.close();
  }

  static void metadata(DatabaseMetaData metadata) throws Exception {
    List<String> failures = new ArrayList<>();
    for (Method method : DatabaseMetaData.class.getDeclaredMethods()) {
      try {
        if (method.getParameterCount() == 0 && method.invoke(metadata) instanceof ResultSet rows) {
          column(rows, rows.getMetaData().getColumnName(1));
        }
      } catch (InvocationTargetException error) {
        failures.add(method.getName() + ": " + error.getCause());
      }
    }
    expect(List.of(), failures);
    expect(false, metadata.supportsTransactions());
    expect(Connection.TRANSACTION_NONE, metadata.getDefaultTransactionIsolation());
    expect(true, metadata.supportsResultSetType(ResultSet.TYPE_FORWARD_ONLY));
    expect(true, metadata.supportsFullOuterJoins());
    expect(List.of("items"), column(metadata.getTables(null, null, "it%", null), "TABLE_NAME"));
    expect(List.of("sold", "stock"), column(metadata.getColumns(null, null, "items", "s%o%"), "COLUMN_NAME"));
    expect(List.of("id"), column(metadata.getPrimaryKeys(null, null, "items"), "COLUMN_NAME"));
    expect(List.of(), column(metadata.getImportedKeys(null, null, "items"), "PKTABLE_NAME"));
    expect(List.of(), column(metadata.getExportedKeys(null, null, "items"), "PKTABLE_NAME"));
    expect(List.of(), column(metadata.getCrossReference(null, null, "items", null, null, "items"), "PKTABLE_NAME"));
  }

  static void views(Connection connection) throws SQLException {
    connection.createStatement().executeUpdate("CREATE VIEW shop.prices AS SELECT id, price FROM items;"
        + " CREATE MATERIALIZED VIEW shop.totals AS SELECT sum(price) AS total FROM items");
    DatabaseMetaData metadata = connection.getMetaData();
    expect(List.of("tidegate"), column(metadata.getCatalogs(), "TABLE_CAT"));
    expect(List.of("default", "shop"), column(metadata.getSchemas(), "TABLE_SCHEM"));
    expect(List.of("prices"), column(metadata.getTables("tidegate", "shop", "%", new String[] {"VIEW"}), "TABLE_NAME"));
    expect(List.of("items", "totals"), column(metadata.getTables(null, null, "%", new String[] {"TABLE"}), "TABLE_NAME"));
    expect(List.of("id", "price"), column(metadata.getColumns(null, "shop", "prices", "%"), "COLUMN_NAME"));
    expect(List.of("BIGINT", "DECIMAL"), column(metadata.getColumns(null, "shop", "prices", "%"), "TYPE_NAME"));
    PreparedStatement select = connection.prepareStatement("SELECT price FROM shop.prices WHERE id = ?");
    select.setLong(1, 1);
    expect(List.of("3.75"), column(select.executeQuery(), "price"));
    select.close();
  }

  static List<String> column(ResultSet rows, String name) throws SQLException {
    List<String> values = new ArrayList<>();
    while (rows.next()) {
      values.add(rows.getString(name));
    }
    rows.close();
    return values.stream().sorted().toList();
  }

  static void expect(Object expected, Object found) {
    if (!expected.equals(found)) {
      throw new AssertionError("expected " + expected + ", found " + found);
    }
  }
}
