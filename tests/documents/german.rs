//! A German page shows the code of its English one, which is the code that the tests run.

use std::path::Path;

use crate::page::{Page, pages};

#[test]
fn each_german_page_has_the_code_of_its_original() {
    // Diagrams are translated, so they may differ.
    let code = |page: &Page| -> Vec<(String, String)> {
        page.code
            .iter()
            .filter(|(language, _)| language != "mermaid")
            .cloned()
            .collect()
    };
    let (german, english): (Vec<Page>, Vec<Page>) = pages()
        .into_iter()
        .partition(|page| page.path.starts_with("docs/de"));
    assert!(!german.is_empty());

    // The original has the same file name, in one of four folders.
    for page in german {
        let name = page.path.file_name().unwrap().to_str().unwrap();
        let named = |folder| {
            english
                .iter()
                .find(|original| original.path == Path::new("docs").join(folder).join(name))
        };
        let original = ["start", "deploy", "guides", "reference"]
            .into_iter()
            .find_map(named)
            .unwrap();
        assert_eq!(code(&page), code(original), "{}", page.name());
    }
}
