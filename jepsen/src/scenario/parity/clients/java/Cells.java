// The cells of jetcd with its default retries. The file protocol.rs describes the arguments, the input and the output.
import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.ClientBuilder;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.support.Observers;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import javax.net.ssl.SSLException;

public class Cells {
    private static final int TTL_SECONDS = 10;
    private static final int REQUEST_TIMEOUT_SECONDS = 10;

    public static void main(String[] arguments) throws Exception {
        // The library's threads would keep the process alive.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        List<Cell> cells = new ArrayList<>();
        for (String argument : arguments) {
            String[] parts = argument.split("=");
            Cell cell = new Cell(parts[0], connect(parts[0], parts[1]));
            cell.holdLease();
            cell.watch();
            cell.report("ready", 0, null);
            cells.add(cell);
        }
        Scanner input = new Scanner(System.in);
        while (input.hasNextLong()) {
            long number = input.nextLong();
            cells.forEach(cell -> cell.request(number));
        }
    }

    private static Client connect(String name, String endpoints) throws SSLException {
        ClientBuilder builder = Client.builder().target("ip:///" + endpoints);
        if (name.startsWith("jetcd-pick-first/")) {
            builder.loadBalancerPolicy("pick_first");
        }
        String password = System.getenv("PARITY_PASSWORD");
        if (!password.isEmpty()) {
            builder.user(bytes("application")).password(bytes(password));
            builder.authority("127.0.0.1");
            builder.sslContext(tls -> {
                tls.trustManager(new File("ca.pem"));
                tls.keyManager(new File("nameless.pem"), new File("nameless-key.pem"));
            });
        }
        return builder.build();
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    private record Cell(String name, Client client) {
        void holdLease() throws Exception {
            long lease = client.getLeaseClient().grant(TTL_SECONDS).get().getID();
            var observer = Observers.<LeaseKeepAliveResponse>builder()
                .onError(error -> report("note", 0, error))
                .onCompleted(() -> report("lost", 0, "the client gave up its lease"));
            client.getLeaseClient().keepAlive(lease, observer.build());
            PutOption leased = PutOption.builder().withLeaseId(lease).build();
            client.getKVClient().put(bytes("lease/" + name), bytes(""), leased).get();
        }

        // The library resumes a watch after an error, unless it also reports the completion.
        void watch() {
            Watch.Listener listener = Watch.listener(
                response -> response.getEvents().forEach(event -> report("event", event.getKeyValue().getVersion(), null)),
                error -> report("note", 0, error),
                () -> report("ended", 0, "the watch has completed"));
            client.getWatchClient().watch(bytes("tick"), listener);
        }

        void request(long number) {
            KV keys = client.getKVClient();
            ByteSequence key = bytes("put/" + name + "/" + number);
            CompletableFuture<?> call = number % 2 == 0 ? keys.put(key, bytes("")) : keys.get(bytes("key/" + number));
            call.orTimeout(REQUEST_TIMEOUT_SECONDS, TimeUnit.SECONDS)
                .whenComplete((response, error) -> report("response", number, error));
        }

        void report(String kind, long number, Object error) {
            String message = error == null ? "" : error.toString().replaceAll("\\s+", " ");
            System.out.print(System.currentTimeMillis() + "\t" + name + "\t" + kind + "\t" + number + "\t" + message + "\n");
        }
    }
}
