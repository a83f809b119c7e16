//! Empty, so that installing builds only the libraries.

fn main() {}
