import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.SECONDS;

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KeyValue;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.WatchOption;
import java.net.InetAddress;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.Future;

/**
 * A daemon that publishes its load, and keeps a table of all loads. It prints the table at SIGTERM.
 *
 * <p>The daemon reads the table and then watches it, and so misses the changes between the two requests.
 * With --fixed, the watch starts at the revision of the read.
 */
public class Loads {
    static final ByteSequence PREFIX = bytes("loads/");
    static final Map<String, String> table = new ConcurrentSkipListMap<>();

    public static void main(String[] args) throws Exception {
        boolean fixed = args.length > 0 && args[0].equals("--fixed");
        Runtime.getRuntime().addShutdownHook(new Thread(() -> table.forEach((key, load) -> System.out.println(key + " " + load))));
        Client client = Client.builder().endpoints(System.getenv("LAB_ENDPOINTS").split(",")).build();
        ByteSequence key = PREFIX.concat(bytes(InetAddress.getLocalHost().getHostName()));
        new Thread(() -> publish(client, key)).start();
        while (true) {
            follow(client, fixed);
        }
    }

    static void publish(Client client, ByteSequence key) {
        for (int load = 1; load <= 4; load++) {
            ByteSequence value = bytes(Integer.toString(load));
            insist(() -> client.getKVClient().put(key, value));
            pause();
        }
    }

    /** Keeps the table up to date until the watch fails. */
    static void follow(Client client, boolean fixed) {
        var list = insist(() -> client.getKVClient().get(PREFIX, GetOption.builder().isPrefix(true).build()));
        list.getKvs().forEach(Loads::remember);
        var options = WatchOption.builder().isPrefix(true);
        if (fixed) {
            options.withRevision(list.getHeader().getRevision() + 1);
        }
        var failure = new CompletableFuture<Throwable>();
        var listener = Watch.listener(
            response -> response.getEvents().forEach(event -> remember(event.getKeyValue())), failure::complete);
        try (var watcher = client.getWatchClient().watch(PREFIX, options.build(), listener)) {
            System.err.println("the watch has failed: " + failure.join());
        }
    }

    static void remember(KeyValue pair) {
        table.put(pair.getKey().toString(UTF_8), pair.getValue().toString(UTF_8));
    }

    static <T> T insist(Callable<Future<T>> request) {
        while (true) {
            try {
                return request.call().get(10, SECONDS);
            } catch (Exception error) {
                System.err.println(error);
                pause();
            }
        }
    }

    static void pause() {
        try {
            Thread.sleep(300);
        } catch (InterruptedException error) {
            throw new IllegalStateException(error);
        }
    }

    static ByteSequence bytes(String text) {
        return ByteSequence.from(text, UTF_8);
    }
}
