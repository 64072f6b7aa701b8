// Applies the batches of `benches/run steady` to a primary-key table of Apache Paimon, without Flink or Spark.
//
//   Steady load|stream|scan DIRECTORY [OPTION=VALUE...]
//
// A batch on stdin is a row count, followed by id, seq, amount, customer and a delete flag for each row, all as
// big-endian longs. A count of zero ends the input. `stream` prints the bytes written so far when it is ready, and
// after each commit. `scan` writes the first four values of every row to stdout.

import java.io.BufferedOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.paimon.catalog.CatalogContext;
import org.apache.paimon.catalog.CatalogFactory;
import org.apache.paimon.catalog.Identifier;
import org.apache.paimon.data.BinaryRow;
import org.apache.paimon.data.GenericRow;
import org.apache.paimon.disk.IOManager;
import org.apache.paimon.fs.Path;
import org.apache.paimon.fs.PositionOutputStream;
import org.apache.paimon.fs.PositionOutputStreamWrapper;
import org.apache.paimon.fs.local.LocalFileIO;
import org.apache.paimon.schema.Schema;
import org.apache.paimon.table.FileStoreTable;
import org.apache.paimon.table.FileStoreTableFactory;
import org.apache.paimon.table.sink.TableWrite;
import org.apache.paimon.types.DataTypes;
import org.apache.paimon.types.RowKind;

public class Steady {
    static final List<String> COLUMNS = List.of("id", "seq", "amount", "customer");
    static final DataInputStream INPUT = new DataInputStream(System.in);
    static final AtomicLong WRITTEN = new AtomicLong();

    /** Counts all bytes written to the table, including files that are deleted later. */
    static class CountingIO extends LocalFileIO {
        @Override
        public PositionOutputStream newOutputStream(Path path, boolean overwrite) throws IOException {
            return new PositionOutputStreamWrapper(super.newOutputStream(path, overwrite)) {
                boolean closed;

                @Override
                public void close() throws IOException {
                    if (!closed) WRITTEN.addAndGet(getPos());
                    closed = true;
                    super.close();
                }
            };
        }
    }

    public static void main(String[] args) throws Exception {
        String home = args[1];
        var options = new HashMap<String, String>();
        Arrays.stream(args).skip(2).map(option -> option.split("=", 2)).forEach(pair -> options.put(pair[0], pair[1]));
        if (args[0].equals("load")) create(home, options);
        var stored = FileStoreTableFactory.create(new CountingIO(), new Path(home + "/d.db/t"));
        stored.options().forEach(options::putIfAbsent);
        var table = stored.copy(stored.schema().copy(options));
        try (var io = IOManager.create(home + "/local")) {
            switch (args[0]) {
                case "load" -> load(table, io);
                case "stream" -> stream(table, io);
                case "scan" -> scan(table, io);
                default -> throw new IllegalArgumentException("expected load, stream or scan");
            }
        }
    }

    static void create(String home, Map<String, String> options) throws Exception {
        var schema = Schema.newBuilder().primaryKey("id").options(options);
        for (String name : COLUMNS) schema.column(name, DataTypes.BIGINT());
        try (var catalog = CatalogFactory.createCatalog(CatalogContext.create(new Path(home)))) {
            catalog.createDatabase("d", false);
            catalog.createTable(Identifier.create("d", "t"), schema.build(), false);
        }
    }

    /** Returns false at the end of the input. */
    static boolean copyBatch(TableWrite write) throws Exception {
        var bytes = new byte[Math.toIntExact(INPUT.readLong() * (COLUMNS.size() + 1) * Long.BYTES)];
        INPUT.readFully(bytes);
        var values = ByteBuffer.wrap(bytes).asLongBuffer();
        while (values.hasRemaining()) {
            var row = GenericRow.of(values.get(), values.get(), values.get(), values.get());
            row.setRowKind(values.get() == 0 ? RowKind.INSERT : RowKind.DELETE);
            write.write(row);
        }
        return bytes.length > 0;
    }

    static void load(FileStoreTable table, IOManager io) throws Exception {
        try (var write = table.newWrite("load").withIOManager(io); var commit = table.newCommit("load")) {
            while (copyBatch(write)) continue;
            for (int bucket = 0; bucket < table.coreOptions().bucket(); bucket++) write.compact(BinaryRow.EMPTY_ROW, bucket, true);
            commit.commit(0, write.prepareCommit(true, 0));
        }
    }

    static void stream(FileStoreTable table, IOManager io) throws Exception {
        try (var write = table.newWrite("stream").withIOManager(io); var commit = table.newCommit("stream")) {
            System.out.println(WRITTEN);
            for (long number = 1; copyBatch(write); number++) {
                // With deletion vectors, changes are invisible until they are compacted, so the commit waits for that.
                commit.commit(number, write.prepareCommit(true, number));
                System.out.println(WRITTEN);
            }
        }
    }

    static void scan(FileStoreTable table, IOManager io) throws Exception {
        try (var rows = table.newRead().withIOManager(io).createReader(table.newScan().plan()).toCloseableIterator();
                var output = new DataOutputStream(new BufferedOutputStream(System.out, 1 << 16))) {
            while (rows.hasNext()) {
                var row = rows.next();
                for (int column = 0; column < COLUMNS.size(); column++) output.writeLong(row.getLong(column));
            }
        }
    }
}
