//! Tests that compare the documents in `docs` with the product.

mod formats;
mod manual;
mod recipes;
mod tutorial;
