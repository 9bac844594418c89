//! Releasing several records after one confirmation, and the list of decisions.

use serde_json::json;
use testkit::RedisServer;
use testkit::cli::on_call::{OnCall, console};
use testkit::operator::{Form, Page};

use super::labels::labelled;

/// Who releases the records, and why.
const SIGNED: [(&str, &str); 2] = [("by", "ann"), ("note", "outage 7")];

/// The form of a list, with all its boxes ticked.
pub fn select_all(page: &Page) -> Form {
    let boxes = page.html.split("type=\"checkbox\"").skip(1).map(|rest| {
        let attribute = |name| rest.split_once(name).unwrap().1.split_once('"').unwrap().0;
        (attribute(" name=\""), attribute(" value=\""))
    });
    page.form().with(&boxes.collect::<Vec<_>>())
}

/// The form of the preview for all that a page lists, signed.
pub async fn preview_all(operator: &OnCall, page: &Page) -> Form {
    operator
        .submit(&select_all(page))
        .await
        .expect(200, "Release")
        .form()
        .with(&SIGNED)
}

#[tokio::test]
async fn only_the_records_that_were_shown_are_released_each_with_its_audit_line() {
    for redis in RedisServer::in_each_format() {
        let operator = OnCall::start(&redis.url(), &[]).await;

        // Nothing changes these two before the confirmation, so they will be released.
        let released = [
            labelled(&redis, 1, &json!({"order": "A-17"})),
            redis.abandoned(2),
        ];

        // These will change: `early` before the preview, and `late`, `gone` and `renewed` after it.
        let [early, late, gone] = [3, 4, 5].map(|number| redis.failed(number));
        let (renewed, running) = (redis.abandoned(6), redis.in_flight(7));

        let overview = operator.overview().await;
        let selection = select_all(&overview);

        // The form has the CSRF token, and a box for each record but the running one.
        assert_eq!(selection.fields.len(), 1 + 6);
        operator
            .submit(&overview.form())
            .await
            .expect(422, "Select the records");

        // A record that changes after the list was shown is left out of the preview.
        let other_owner = "07".repeat(16);
        redis.set_fields(&early, &[("owner", &other_owner)]);
        let preview = operator
            .submit(&selection)
            .await
            .expect(200, "Release 5 records?")
            .expect(200, "A-17");
        assert_eq!(preview.records("others"), [&*early]);

        assert_incomplete_confirmations_are_refused(&operator, &preview).await;
        let form = preview.form().with(&SIGNED);

        // Three more change between the preview and its confirmation.
        redis.set_fields(&late, &[("owner", &other_owner)]);
        redis.set_fields(&renewed, &[("lease_until", "9999999999999")]);
        redis.command(&["DEL", &gone]);
        let result = operator
            .submit(&form)
            .await
            .expect(409, "Released 2 of 5 records");

        assert_eq!(result.records("released"), released);
        assert_eq!(result.records("others"), [&*late, &gone, &renewed]);
        let others = result.part("others");
        assert_eq!(
            ["Changed meanwhile", "Gone meanwhile"].map(|fate| others.matches(fate).count()),
            [2, 1]
        );

        assert!(released.iter().all(|key| redis.record(key).is_empty()));
        assert!(
            [&early, &late, &renewed, &running]
                .iter()
                .all(|key| !redis.record(key).is_empty())
        );

        // `early` and `late` are still failed. `renewed` counts as running again.
        assert_eq!(
            operator.filled_in("/?poll").await.records("unknown").len(),
            2
        );

        // The same confirmation releases nothing a second time, and a colleague's is told why.
        operator
            .submit(&form)
            .await
            .expect(409, "Released 2 of 5 records");
        operator
            .submit(&form.with(&[("by", "ben")]))
            .await
            .expect(409, "Released 0 of 5 records")
            .expect(409, "released by ann");

        assert_eq!(operator.audited("redis_key"), released);
        assert_eq!(operator.audited("note"), ["outage 7"; 2]);

        // The newest decision comes first. Labels are on the page, but not in the console's output.
        let decisions = operator
            .get("/decisions")
            .await
            .expect(200, "released by ann")
            .expect(200, "A-17");
        assert_eq!(
            decisions.records("decisions"),
            [&*released[1], &released[0]]
        );
        assert!(!operator.console.output().contains("A-17"));
    }
}

/// A confirmation needs who and why, the CSRF token, and a service.
async fn assert_incomplete_confirmations_are_refused(operator: &OnCall, preview: &Page) {
    operator
        .submit(&preview.form())
        .await
        .expect(422, "Who and Why");
    let form = preview.form().with(&SIGNED);
    operator
        .submit(&form.clone().with(&[("csrf", "0")]))
        .await
        .expect(403, "Nothing was changed");
    operator
        .send(&operator.submission(&form).without("origin"))
        .await
        .expect(403, "");
    assert!(operator.audited("done").is_empty());
}

/// Both checks use the same three failed records in one Redis.
#[tokio::test]
async fn a_denial_or_a_lost_audit_line_ends_the_batch() {
    let redis = RedisServer::start();
    let keys = [1, 2, 3].map(|number| redis.failed(number));

    assert_a_denial_releases_none(&redis).await;
    assert_a_lost_audit_line_releases_only_the_first(&redis, keys).await;
}

async fn assert_a_denial_releases_none(redis: &RedisServer) {
    // This user of Redis may read, but not run the script that releases.
    let rights =
        "ACL SETUSER reader on >s3cret ~idem:* +hmget +hexists +pttl +time +scan +dbsize +getrange";
    redis.command(&rights.split(' ').collect::<Vec<_>>());
    let mut command = console(&redis.url(), &["--redis-user", "reader"]);
    command.env("REDIS_PASSWORD", "s3cret");
    let reader = OnCall::from_command(command).await;

    let result = reader
        .submit(&preview_all(&reader, &reader.overview().await).await)
        .await;
    let others = result.expect(403, "Released 0 of 3 records").part("others");
    assert_eq!(
        ["Denied", "Not tried"].map(|fate| others.matches(fate).count()),
        [1, 2]
    );
    assert!(reader.audited("done").is_empty());
    reader.get("/decisions").await.expect(200, "None.");
}

async fn assert_a_lost_audit_line_releases_only_the_first(redis: &RedisServer, keys: [String; 3]) {
    // Each write to /dev/full fails, so the first audit line is lost.
    let operator = OnCall::start(&redis.url(), &["--audit-log", "/dev/full"]).await;
    let result = operator
        .submit(&preview_all(&operator, &operator.overview().await).await)
        .await;

    result
        .expect(500, "Released 1 of 3 records")
        .expect(500, "keep it yourself");
    assert_eq!(
        keys.map(|key| redis.record(&key).is_empty()),
        [true, false, false]
    );
}

#[tokio::test]
async fn a_batch_and_the_decisions_are_bounded() {
    const COPY: &str =
        "for n = 1, 1001 do redis.call('COPY', KEYS[1], string.format('idem:%064x', n)) end";
    let redis = RedisServer::start();

    // One failed record and its 1,001 copies are two more than the 1,000 that a batch takes.
    redis.command(&["EVAL", &format!("{COPY} return 1"), "1", &redis.failed(1)]);
    let operator = OnCall::start(&redis.url(), &[]).await;

    // A list shows 1,000 records. One more in the form is refused.
    let list = operator
        .filled_in("/search?state=failed&poll")
        .await
        .expect(200, "And 2 more");
    let too_many = select_all(&list).with(&[(&"f".repeat(64), "")]);
    operator
        .submit(&too_many)
        .await
        .expect(422, "from 1 to 1,000 records");

    operator
        .submit(&preview_all(&operator, &list).await)
        .await
        .expect(200, "Released 1,000 of 1,000");

    let rest = preview_all(&operator, &operator.overview().await).await;
    operator.submit(&rest).await.expect(200, "Released 2 of 2");

    // The page keeps the last 1,000 decisions, and the audit log all of them.
    let decisions = operator
        .get("/decisions")
        .await
        .expect(200, "And 2 earlier");
    assert_eq!(
        (
            decisions.records("decisions").len(),
            operator.audited("done").len()
        ),
        (1_000, 1_002)
    );
}
