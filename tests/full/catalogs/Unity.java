import io.unitycatalog.server.UnityCatalogServer;

/** Runs Unity Catalog on a port, with the configuration in the working directory. */
public class Unity {
  public static void main(String[] args) throws Exception {
    UnityCatalogServer.builder().port(Integer.parseInt(args[0])).build().start();
    Thread.currentThread().join();
  }
}
