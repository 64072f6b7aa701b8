// Applies the batches of `benches/run steady` to a primary-key table of Apache Paimon, without Flink or Spark.
//
// benches/workloads/harness/steady/peers.py describes the interface. The partition columns become part of the
// primary key, which spares Paimon a global index. No row of the stream changes its partition.

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;
import org.apache.paimon.catalog.CatalogContext;
import org.apache.paimon.catalog.CatalogFactory;
import org.apache.paimon.catalog.Identifier;
import org.apache.paimon.data.BinaryRow;
import org.apache.paimon.data.InternalRow;
import org.apache.paimon.disk.IOManager;
import org.apache.paimon.format.FileFormat;
import org.apache.paimon.format.FormatReaderContext;
import org.apache.paimon.fs.Path;
import org.apache.paimon.fs.PositionOutputStream;
import org.apache.paimon.fs.PositionOutputStreamWrapper;
import org.apache.paimon.fs.local.LocalFileIO;
import org.apache.paimon.options.Options;
import org.apache.paimon.schema.Schema;
import org.apache.paimon.shade.jackson2.com.fasterxml.jackson.databind.JsonNode;
import org.apache.paimon.shade.jackson2.com.fasterxml.jackson.databind.ObjectMapper;
import org.apache.paimon.table.FileStoreTable;
import org.apache.paimon.table.FileStoreTableFactory;
import org.apache.paimon.types.DataField;
import org.apache.paimon.types.DataTypeJsonParser;
import org.apache.paimon.types.DataTypes;
import org.apache.paimon.types.RowKind;
import org.apache.paimon.types.RowType;
import org.apache.paimon.utils.ProjectedRow;
import org.apache.paimon.utils.ThrowingConsumer;

public class Steady {
    static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));
    static final FileFormat PARQUET = FileFormat.fromIdentifier("parquet", new Options());
    static final LocalFileIO FILES = new LocalFileIO();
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
        var settings = new ObjectMapper().readTree(args[2]);
        var options = new HashMap<String, String>();
        settings.get("options").fields().forEachRemaining(own -> options.put(own.getKey(), own.getValue().asText()));
        if (args[0].equals("load")) create(home, settings, options);
        var stored = FileStoreTableFactory.create(new CountingIO(), new Path(home + "/d.db/t"));
        stored.options().forEach(options::putIfAbsent);
        var table = stored.copy(stored.schema().copy(options));
        try (var io = IOManager.create(home + "/local")) {
            switch (args[0]) {
                case "load" -> load(table, io);
                case "stream" -> stream(table, io);
                case "scan" -> scan(table, io, new Path(home + "/rows.parquet"));
                default -> throw new IllegalArgumentException("expected load, stream or scan");
            }
        }
    }

    static void create(String home, JsonNode settings, Map<String, String> options) throws Exception {
        var partitions = new ArrayList<String>();
        settings.get("partitions").forEach(name -> partitions.add(name.asText()));
        var keys = new ArrayList<>(partitions);
        settings.get("keys").forEach(name -> keys.add(name.asText()));
        var schema = Schema.newBuilder().primaryKey(keys).partitionKeys(partitions).options(options);
        settings.get("columns").fields().forEachRemaining(column -> schema.column(column.getKey(), DataTypeJsonParser.parseDataType(column.getValue())));
        try (var catalog = CatalogFactory.createCatalog(CatalogContext.create(new Path(home)))) {
            catalog.createDatabase("d", false);
            catalog.createTable(Identifier.create("d", "t"), schema.build(), false);
        }
    }

    /** Returns false at the end of the input. */
    static boolean readBatch(RowType stored, ThrowingConsumer<InternalRow, Exception> consumer) throws Exception {
        String line = INPUT.readLine();
        if (line == null) return false;
        int count = stored.getFieldCount();
        var fields = new ArrayList<>(stored.getFields());
        fields.add(new DataField(count, "op", DataTypes.STRING()));
        var type = new RowType(fields);
        var path = new Path(line);
        var context = new FormatReaderContext(FILES, path, FILES.getFileSize(path), null, null);
        var row = ProjectedRow.from(IntStream.range(0, count).toArray());
        try (var events = PARQUET.createReaderFactory(type, type, List.of()).createReader(context).toCloseableIterator()) {
            while (events.hasNext()) {
                var event = events.next();
                event.setRowKind(event.getString(count).byteAt(0) == 'D' ? RowKind.DELETE : RowKind.INSERT);
                consumer.accept(row.replaceRow(event));
            }
        }
        return true;
    }

    static void load(FileStoreTable table, IOManager io) throws Exception {
        try (var write = table.newWrite("load").withIOManager(io); var commit = table.newCommit("load")) {
            var partitions = new HashSet<BinaryRow>();
            ThrowingConsumer<InternalRow, Exception> add = row -> {
                partitions.add(write.getPartition(row).copy());
                write.write(row);
            };
            while (readBatch(table.rowType(), add)) continue;
            for (var partition : partitions) {
                for (int bucket = 0; bucket < table.coreOptions().bucket(); bucket++) write.compact(partition, bucket, true);
            }
            commit.commit(0, write.prepareCommit(true, 0));
        }
    }

    static void stream(FileStoreTable table, IOManager io) throws Exception {
        try (var write = table.newWrite("stream").withIOManager(io); var commit = table.newCommit("stream")) {
            System.out.println(WRITTEN);
            for (long number = 1; readBatch(table.rowType(), write::write); number++) {
                // With deletion vectors, changes are invisible until they are compacted, so the commit waits for that.
                commit.commit(number, write.prepareCommit(true, number));
                System.out.println(WRITTEN);
            }
        }
    }

    static void scan(FileStoreTable table, IOManager io, Path path) throws Exception {
        try (var rows = table.newRead().withIOManager(io).createReader(table.newScan().plan()).toCloseableIterator();
                var output = FILES.newOutputStream(path, true);
                var writer = PARQUET.createWriterFactory(table.rowType()).create(output, "zstd")) {
            while (rows.hasNext()) writer.addElement(rows.next());
        }
    }
}
