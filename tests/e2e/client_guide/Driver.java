// Sends intents, all at once, with the Java code of examples/clients, and prints a line about each.

import java.net.URI;
import java.net.http.HttpClient;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Map;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

public final class Driver {
    /** URL KEY BODY ACCOUNT PATIENCE_MS TIMEOUT_MS RESENT */
    private static String outcome(HttpClient client, String[] intent, int at) throws InterruptedException {
        var headers = intent[at + 3].isEmpty() ? Map.<String, String>of() : Map.of("x-account-id", intent[at + 3]);
        try {
            var answer = Intent.send(client, URI.create(intent[at]), intent[at + 1], intent[at + 2].getBytes(), headers,
                    Duration.ofMillis(Long.parseLong(intent[at + 4])), Duration.ofMillis(Long.parseLong(intent[at + 5])),
                    intent[at + 6].equals("1"));
            var replayed = answer.headers().firstValue("idempotent-replayed").orElse("").equals("true");
            return String.join("\t", "answer", "" + answer.statusCode(), "" + replayed, new String(answer.body()));
        } catch (Intent.Rejected why) {
            return "rejected\t" + why.getMessage();
        } catch (Intent.Unsettled why) {
            return "unsettled\t" + why.getMessage();
        }
    }

    public static void main(String[] intents) throws Exception {
        var client = HttpClient.newHttpClient();
        var pool = Executors.newFixedThreadPool(64);
        var outcomes = new ArrayList<Future<String>>();
        for (int at = 0; at < intents.length; at += 7) {
            int from = at;
            outcomes.add(pool.submit(() -> outcome(client, intents, from)));
        }
        for (var outcome : outcomes) System.out.println(outcome.get());
        System.exit(0);
    }
}
