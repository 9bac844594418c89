//! In `--path`, a parameter stands for one segment.

use testkit::cli::{Running, run_in, url};
use testkit::scratch::Scratch;
use testkit::{FakeService, new_payment};

#[tokio::test(flavor = "multi_thread")]
async fn each_form_of_a_parameter_protects_a_capture() {
    let service = FakeService::start().await;
    let scratch = Scratch::new();
    let options = [
        "--path=/a/:id/capture",
        "--path=/b/{id}/capture",
        "--path=/c/[id]/capture/",
        "--path=/d.v1/<int:id>",
        "--path=/e:batch",
    ];
    let running = Running::init(scratch.path(), &url(&service), &options).await;

    for (path, runs) in [
        ("/a/42/capture", 1),
        ("/a/4%2F2/capture", 1),
        ("/A/42/%63apture/", 1),
        ("/b/pay_1/capture?final=1", 1),
        ("/c/42/capture", 1),
        ("/d.v1/42/capture", 1),
        ("/e:batch", 1),
        ("/a/42/preview", 2),
        ("/a/4/2/capture", 2),
        ("/c/42/captures", 2),
        ("/dxv1/42", 2),
        ("/e:other", 2),
    ] {
        let (key, payment) = new_payment(path);
        running.ask(&payment).await;
        running.ask(&payment).await;
        assert_eq!(service.executions_of(&key), runs, "{path}");
    }
}

#[test]
fn a_recipe_keeps_its_extent() {
    let scratch = Scratch::new();

    for (options, regex) in [
        (&["--recipe=stripe"][..], r#"regex: "/[^/]+/calls.*""#),
        (
            &["--recipe=mcp", "--scope=shared"],
            r#"regex: "/[^/]+/calls""#,
        ),
    ] {
        let command = [&["init", "-", "--path=/{tenant}/calls"], options].concat();
        run_in(scratch.path(), &command).expect(0, regex);
    }
}
