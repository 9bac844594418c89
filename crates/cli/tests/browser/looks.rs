//! Checks how a page looks in light, in dark and on a phone, and takes its screenshots.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::json;
use testkit::files::project;

use crate::browser::Browser;

const DESKTOP: u64 = 1200;
const PHONE: u64 = 360;
/// WCAG 2.2, success criterion 1.4.3.
const MIN_CONTRAST: f64 = 4.5;
/// The brightness of a background is below this in the dark scheme.
const DARK_BELOW: f64 = 0.1;
const LIGHT_ABOVE: f64 = 0.8;
/// The rest of a long list shows nothing new.
const MAX_SCREENSHOT_HEIGHT: u64 = 2400;

/// The values of `is_quick`, for a screenshot.
const QUICK: bool = true;
const SMALL: bool = false;

/// The result of `measure.js`.
#[derive(Debug, Deserialize)]
struct Measures {
    width: u64,
    height: u64,
    /// That of the background, from 0 to 1.
    brightness: f64,
    /// How many texts were measured.
    texts: usize,
    /// The text with the lowest contrast.
    faintest: Text,
    /// The boxes whose content is wider than they are.
    outgrown: Vec<String>,
    /// The short words that a table has broken.
    broken: Vec<String>,
}

#[derive(Debug, Deserialize)]
struct Text {
    text: String,
    ratio: f64,
}

/// Checks the current page and the browser's log, and leaves the page light and wide. `name` is the
/// start of its screenshots' names.
pub async fn check(browser: &Browser, name: &str) {
    let folder = project("target/screenshots");
    std::fs::create_dir_all(&folder).unwrap();

    for (variant, scheme, width) in [
        ("360", "light", PHONE),
        ("dark", "dark", DESKTOP),
        ("light", "light", DESKTOP),
    ] {
        let name = format!("{name}-{variant}");
        let page = show(browser, scheme, width).await;
        screenshot(browser, &page, &folder.join(format!("{name}.png")), QUICK).await;

        assert_eq!(page.width, width, "{name} scrolls sideways");
        assert!(
            page.outgrown.is_empty() && page.broken.is_empty(),
            "{name}: {page:?}"
        );

        assert!(
            if scheme == "dark" {
                page.brightness < DARK_BELOW
            } else {
                page.brightness > LIGHT_ABOVE
            },
            "{name}: {page:?}"
        );

        // A page with fewer than three texts can't have been measured properly.
        let Text { text, ratio } = &page.faintest;
        assert!(
            page.texts >= 3 && *ratio >= MIN_CONTRAST,
            "{name}: {text:?} has a contrast of {ratio}"
        );
    }

    assert_eq!(browser.complaints().await, [""; 0], "{name}");
}

/// Writes the current page to a file of the documents.
pub async fn publish(browser: &Browser, path: &str) {
    // The picture is taller than the window, so sticky buttons would cover a row in its middle.
    browser
        .run("document.querySelectorAll('.in-sight').forEach(bar => bar.style.position = 'static')")
        .await;
    screenshot(
        browser,
        &show(browser, "light", DESKTOP).await,
        &project(path),
        SMALL,
    )
    .await;
}

/// Gives the browser this color scheme and width, and measures the page.
async fn show(browser: &Browser, scheme: &str, width: u64) -> Measures {
    let screen = json!({"width": width, "height": 800, "deviceScaleFactor": 1, "mobile": false});
    browser
        .chromium
        .devtools("Emulation.setDeviceMetricsOverride", screen)
        .await;

    let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
    browser
        .chromium
        .devtools("Emulation.setEmulatedMedia", media)
        .await;

    serde_json::from_value(
        browser
            .run(concat!(include_str!("measure.js"), "return measure();"))
            .await,
    )
    .unwrap()
}

/// Takes the whole page, and nothing below its end. A quick one is a larger file.
async fn screenshot(browser: &Browser, page: &Measures, file: &Path, is_quick: bool) {
    let height = page.height.min(MAX_SCREENSHOT_HEIGHT);
    let clip = json!({"x": 0, "y": 0, "width": page.width, "height": height, "scale": 1});
    let options =
        json!({"clip": clip, "captureBeyondViewport": true, "optimizeForSpeed": is_quick});

    let image = browser
        .chromium
        .devtools("Page.captureScreenshot", options)
        .await;
    std::fs::write(
        file,
        STANDARD.decode(image["data"].as_str().unwrap()).unwrap(),
    )
    .unwrap();
}
