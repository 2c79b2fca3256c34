import org.apache.solr.embedded.JettySolrRunner;

/** Runs one Solr node until it is killed. The arguments are its home directory and its port. */
public final class Node {
    public static void main(String[] args) {
        try {
            new JettySolrRunner(args[0], "/solr", Integer.parseInt(args[1])).start();
            Thread.currentThread().join();
        } catch (Throwable e) {
            e.printStackTrace();
            System.exit(1);
        }
    }
}
