package interop;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.io.InputStream;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.URL;

/** The client of the launcher in launcher.go, which runs server processes. */
public final class Launcher {
    private Launcher() { }

    /** Returns a port that no other test uses. */
    public static int reserve() {
        try {
            return Integer.parseInt(call("reserve", ""));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    /** Returns the system properties through which tests configure a server, as lines of settings. */
    public static String properties() {
        StringBuilder settings = new StringBuilder();
        for (String key : System.getProperties().stringPropertyNames()) {
            if (key.matches("(zookeeper|znode|jute|java\\.security\\.auth)\\..*")) {
                settings.append("-D" + key + "=" + System.getProperty(key) + "\n");
            }
        }
        return settings.toString();
    }

    public static String call(String action, String body) throws IOException {
        URL url = new URL(System.getenv("INTEROP_LAUNCHER") + "/" + action);
        HttpURLConnection connection = (HttpURLConnection) url.openConnection();
        connection.setDoOutput(true);
        connection.getOutputStream().write(body.getBytes(UTF_8));
        boolean ok = connection.getResponseCode() == HttpURLConnection.HTTP_OK;
        try (InputStream in = ok ? connection.getInputStream() : connection.getErrorStream()) {
            String response = new String(in.readAllBytes(), UTF_8);
            if (!ok) {
                throw new IOException(action + " the server: " + response);
            }
            return response;
        }
    }
}
