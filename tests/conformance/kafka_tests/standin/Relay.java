package standin;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;

/** Replaces a principal builder, which is a Java class: logs each plain connection in as one user, and then passes its bytes on. */
record Relay(ServerSocket server, int nodePort, String user) {
    static Relay open(int port, int nodePort, String user) throws IOException {
        var relay = new Relay(new ServerSocket(port, 50, InetAddress.getLoopbackAddress()), nodePort, user);
        new Thread(relay::accept).start();
        return relay;
    }

    private void accept() {
        try {
            while (true) {
                Socket client = server.accept();
                new Thread(() -> serve(client)).start();
            }
        } catch (IOException closed) {
            // The test has ended.
        }
    }

    private void serve(Socket client) {
        try (client; var node = new Socket("127.0.0.1", nodePort)) {
            Wire.logIn(node, user);
            new Thread(() -> copy(client, node)).start();
            copy(node, client);
        } catch (IOException unreachable) {
            // The client sees its connection close, as without the relay.
        }
    }

    private static void copy(Socket from, Socket to) {
        try (from; to) {
            to.setTcpNoDelay(true);
            from.getInputStream().transferTo(to.getOutputStream());
        } catch (IOException closed) {
            // The other side sees its connection close, too.
        }
    }
}
