//! The text of a trace.

use std::path::Path;

use ordain_client::trace::Reader;

pub(crate) fn read(text: &[u8]) -> bool {
    let Ok(written) = rewrite(text) else { return false };
    assert_eq!(rewrite(&written).as_ref(), Ok(&written), "what is written reads back equal");
    !written.is_empty()
}

fn rewrite(text: &[u8]) -> Result<Vec<u8>, String> {
    let mut reader = Reader::new(Path::new("trace"), text);
    let mut written = Vec::new();
    while reader.advance().map_err(|error| error.to_string())? {
        reader.line().write_with(reader.extra(), &mut written);
    }
    Ok(written)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let id = "0123456789abcdef";
    let head = format!(r#""session":"{id}{id}","req":"41","tx":"{id}{id}","server":2,"sent_ns":1.7e18,"done_ns":9"#);
    let place = format!(r#""order":7,"ts":8,"parts":[{{"id":12,"seq":5,"hist":[[6,"{id}{id}"]]}}],"h":4"#);
    let ordered = format!(r#"{head},"instance":"{id}","status":"ordered",{place},"data_hash":"{id}""#);
    let refused = format!(r#"{head},"told_ns":3,"status":"backlogged","provisional":true,"asked":[1,2],"warmup":true"#);
    let texts = [
        format!("{{{ordered}}}\n"),
        format!("\u{feff}{{{refused}}}\r\n\n{{\"session\":"),
        format!("[\n{{\n{ordered}\n}},\n{{{refused}}}]"),
    ];
    texts.map(String::into_bytes).into()
}
