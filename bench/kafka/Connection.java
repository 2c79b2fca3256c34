import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.net.SocketTimeoutException;
import java.nio.ByteBuffer;
import java.util.function.Function;
import org.apache.kafka.common.message.BrokerHeartbeatRequestData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.protocol.ByteBufferAccessor;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.RequestUtils;
import org.apache.kafka.common.requests.ResponseHeader;

/** A connection to the active controller, with one request in flight. */
class Connection implements AutoCloseable {
  /** A real broker repeats a heartbeat after half a session, which keeps it alive while the controller is busy. */
  static final int HEARTBEAT_TIMEOUT_MS = 4500;

  private final Controllers controllers;
  private Socket socket;
  private int node = -1;
  private int calls;

  Connection(Controllers controllers) {
    this.controllers = controllers;
  }

  @Override
  public void close() throws IOException {
    if (socket != null) {
      socket.close();
    }
    socket = null;
  }

  /** Repeats a request until it succeeds, or fails for good. */
  @SuppressWarnings("unchecked")
  <R> R call(ApiMessage request, Function<R, Short> codeOf) throws Exception {
    long deadline = System.currentTimeMillis() + Kraft.TIMEOUT_MS;
    while (System.currentTimeMillis() < deadline) {
      Errors error;
      try {
        R response = (R) exchange(request);
        error = Errors.forCode(codeOf.apply(response));
        if (error == Errors.NONE) {
          return response;
        }
      } catch (IOException e) {
        close();
        error = e instanceof SocketTimeoutException ? Errors.REQUEST_TIMED_OUT : Errors.NOT_CONTROLLER;
      }

      switch (error) {
        case REQUEST_TIMED_OUT, DUPLICATE_BROKER_REGISTRATION -> {}
        case NOT_CONTROLLER -> controllers.active = (node + 1) % Controllers.COUNT;
        default -> throw error.exception();
      }
      Thread.sleep(30);
    }
    throw new IOException("no active controller");
  }

  private ApiMessage exchange(ApiMessage request) throws IOException {
    if (socket == null || node != controllers.active) {
      close();
      node = controllers.active;
      socket = new Socket("127.0.0.1", controllers.ports[node]);
      socket.setTcpNoDelay(true);
    }
    socket.setSoTimeout(request instanceof BrokerHeartbeatRequestData ? HEARTBEAT_TIMEOUT_MS : 0);

    ApiKeys key = ApiKeys.forId(request.apiKey());
    short version = key.latestVersion(false);
    var header = new RequestHeader(key, version, "bench", ++calls);
    ByteBuffer body = RequestUtils.serialize(header.data(), header.headerVersion(), request, version);
    ByteBuffer frame = ByteBuffer.allocate(4 + body.remaining()).putInt(body.remaining()).put(body);
    socket.getOutputStream().write(frame.array());

    var in = new DataInputStream(socket.getInputStream());
    byte[] bytes = new byte[in.readInt()];
    in.readFully(bytes);
    ByteBuffer buffer = ByteBuffer.wrap(bytes);
    ResponseHeader.parse(buffer, key.responseHeaderVersion(version));
    ApiMessage response = key.messageType.newResponse();
    response.read(new ByteBufferAccessor(buffer), version);
    return response;
  }
}
