// Holds a seat until Enter or Ctrl-C is pressed: TRINE_HOST=127.0.0.1:22450 java Seat.java PRODUCT
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;

public class Seat {
    static final HttpClient HTTP = HttpClient.newHttpClient();
    static volatile boolean stopping;

    public static void main(String[] args) throws Exception {
        // A signal only asks to stop, so that a seat that is being granted is released too.
        var finished = new CompletableFuture<Void>();
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            stopping = true;
            finished.join();
        }));
        try {
            String product = args[0].replace("\\", "\\\\").replace("\"", "\\\"");
            var grant = call(request("POST", "", "{\"product\": \"" + product + "\", \"ttl\": 15}")
                    .header("Idempotency-Key", UUID.randomUUID().toString()));
            try {
                work(grant);
            } finally {
                call(request("DELETE", "/" + grant.field("id"), ""));
            }
        } finally {
            finished.complete(null);
        }
    }

    static void work(Reply grant) throws IOException, InterruptedException {
        double renewAt = grant.renewAt();
        double stopAt = grant.stopAt();
        System.out.println("working; press Enter to finish");
        while (!stopping && System.in.available() == 0) {
            if (now() >= stopAt) throw new IOException("the seat was not renewed in time");
            if (now() < renewAt) {
                Thread.sleep(100); // The licensed work.
                continue;
            }
            var reply = send(3, request("POST", "/" + grant.field("id") + "/renew", ""));
            if (reply.isOk()) {
                renewAt = reply.renewAt();
                stopAt = reply.stopAt();
            } else if (reply.isTransient()) {
                renewAt = now() + 1;
            } else {
                throw new IOException(reply.body());
            }
        }
    }

    // Repeats a request unchanged, for up to 20 seconds, until its result is final.
    static Reply call(HttpRequest.Builder request) throws IOException, InterruptedException {
        for (double end = now() + 20; ; Thread.sleep(1000)) {
            var reply = send(10, request);
            if (reply.isOk()) return reply;
            if (!reply.isTransient() || reply.field("outcome").equals("refused") || now() > end) {
                throw new IOException(reply.body());
            }
        }
    }

    static Reply send(int seconds, HttpRequest.Builder request)
            throws IOException, InterruptedException {
        double sent = now();
        request.timeout(Duration.ofSeconds(seconds));
        try {
            var response = HTTP.send(request.build(), HttpResponse.BodyHandlers.ofString());
            return new Reply(sent, response.statusCode(), response.body());
        } catch (IOException error) {
            return new Reply(sent, 503, "the agent did not answer: " + error);
        }
    }

    static HttpRequest.Builder request(String method, String path, String body) {
        var uri = URI.create("http://" + System.getenv("TRINE_HOST") + "/v1/leases" + path);
        return HttpRequest.newBuilder(uri)
                .header("Content-Type", "application/json")
                .method(method, HttpRequest.BodyPublishers.ofString(body));
    }

    // In seconds. Unlike System.nanoTime, this includes suspend.
    static double now() throws IOException {
        return Double.parseDouble(Files.readString(Path.of("/proc/uptime")).split(" ")[0]);
    }

    record Reply(double sent, int status, String body) {
        boolean isOk() {
            return status < 300;
        }

        boolean isTransient() {
            return status == 429 || status == 503;
        }

        double renewAt() {
            return sent + Double.parseDouble(field("renew_in"));
        }

        double stopAt() {
            return sent + 0.9 * Double.parseDouble(field("expires_in"));
        }

        // The JDK has no JSON parser. Use a library in a real program.
        String field(String name) {
            var value = Pattern.compile("\"" + name + "\":\"?([^\",}]+)").matcher(body);
            return value.find() ? value.group(1) : "";
        }
    }
}
