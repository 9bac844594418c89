import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

public final class Intent {
    private static final Set<String> AGAIN = Set.of(
            "in-flight", "store-unavailable", "store-full", "over-share", "execution-unavailable", "body-timeout");
    private static final Set<String> REJECTED = Set.of(
            "missing-key", "invalid-key", "invalid-scope", "invalid-request", "grpc-not-protected",
            "upgrade-not-protected", "payload-too-large", "mismatch", "misconfigured");

    /** It may have taken effect. Keep the key, find out, and only then decide. */
    public static final class Unsettled extends Exception {
        Unsettled(String why) { super(why); }
    }

    /** Nothing has run, and sending it again changes nothing. */
    public static final class Rejected extends Exception {
        Rejected(String why) { super(why); }
    }

    private static HttpResponse<byte[]> post(HttpClient client, HttpRequest request, Duration timeout)
            throws InterruptedException {
        var answer = client.sendAsync(request, HttpResponse.BodyHandlers.ofByteArray());
        try {
            return answer.get(timeout.toMillis(), TimeUnit.MILLISECONDS);
        } catch (ExecutionException | TimeoutException error) {
            answer.cancel(true);
            return null; // the outcome is unknown; the next attempt finds out
        }
    }

    /** The service's answer. `body` is serialized once, and `timeout` is that of one attempt. */
    public static HttpResponse<byte[]> send(HttpClient client, URI url, String key, byte[] body,
            Map<String, String> headers, Duration patience, Duration timeout, boolean resent)
            throws Rejected, Unsettled, InterruptedException {
        var builder = HttpRequest.newBuilder(url).POST(HttpRequest.BodyPublishers.ofByteArray(body));
        headers.forEach(builder::setHeader);
        var request = builder.setHeader("Idempotency-Key", key).build();
        long start = System.nanoTime();
        for (int attempt = resent ? 1 : 0; ; attempt++) {
            String why = "no answer";
            long least = 0;
            var answer = post(client, request, timeout);
            if (answer != null) {
                int status = answer.statusCode();
                // If the outcome is unknown, the answer says nothing, and the next attempt finds out.
                boolean isUnknown = answer.headers().firstValue("idempotent-outcome").orElse("").equals("unknown");
                String refusal = isUnknown ? "" : answer.headers().firstValue("x-idempotency-refusal").orElse("");
                why = refusal.isEmpty() ? "status " + status : refusal;
                if (REJECTED.contains(refusal) && attempt == 0) throw new Rejected(why);
                if (!refusal.isEmpty() && !AGAIN.contains(refusal)) throw new Unsettled(why);
                boolean isKnown = refusal.isEmpty() && !isUnknown;
                if (isKnown && Set.of(401, 403, 407).contains(status) && attempt > 0) {
                    throw new Unsettled(why); // says nothing about earlier attempts
                }
                if (isKnown && status < 500 && !Set.of(408, 425, 429).contains(status)) return answer;
                String after = answer.headers().firstValue("retry-after").orElse("");
                least = after.matches("\\d{1,5}") ? 1000 * Long.parseLong(after) : 0;
            }
            long pause = least + ThreadLocalRandom.current().nextLong(Math.min(20_000, 500L << Math.min(attempt, 10)));
            if (System.nanoTime() - start + 1_000_000 * pause > patience.toNanos()) throw new Unsettled(why);
            Thread.sleep(pause);
        }
    }
}
