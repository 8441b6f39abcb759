//! Finds the places in a source file where a small change is likely to still compile.
//!
//! Tests, constants, macros and formatting code are skipped.

use std::collections::BTreeMap;
use std::ops::Range;

use syn::spanned::Spanned;
use syn::visit::{self, Visit};
use syn::{Attribute, BinOp, Block, Expr, ImplItemFn, Item, ItemFn, ItemImpl, ReturnType, Stmt, Type, UnOp};

/// The kind of a mutation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Replaces a binary operator.
    Operator {
        /// The left operand's bytes.
        left: Range<usize>,
        /// The right operand's bytes.
        right: Range<usize>,
        /// The operator in the source.
        old: &'static str,
        /// The operator in the mutant.
        new: &'static str,
    },
    /// Removes a negation. Contains the operand's byte range.
    WithoutNot(Range<usize>),
    /// Removes a statement.
    WithoutStatement,
    /// Makes a function return this value immediately.
    Returns(bool),
}

/// One mutation at one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mutant {
    /// The file's path, relative to the workspace root.
    pub(crate) file: String,
    /// The bytes that are replaced.
    pub(crate) place: Range<usize>,
    /// The line number.
    pub(crate) line: usize,
    /// The mutation.
    pub(crate) change: Change,
    /// Identifies the mutant by file, function and source text. It stays valid while that function is
    /// unchanged.
    pub(crate) name: String,
}

/// Returns all mutants of a file.
///
/// # Errors
/// The file is not valid Rust.
pub(crate) fn mutants(file: &str, text: &str) -> Result<Vec<Mutant>, syn::Error> {
    let parsed = syn::parse_file(text)?;
    let mut finder = Finder { file, text, owner: String::new(), function: None, found: Vec::new() };
    finder.visit_file(&parsed);
    let mut seen: BTreeMap<String, usize> = BTreeMap::new();
    for mutant in &mut finder.found {
        let count = seen.entry(mutant.name.clone()).or_default();
        *count += 1;
        if *count > 1 {
            mutant.name = format!("{} ({count})", mutant.name);
        }
    }
    Ok(finder.found)
}

struct Finder<'a> {
    file: &'a str,
    text: &'a str,
    /// The type whose methods are visited.
    owner: String,
    function: Option<String>,
    found: Vec<Mutant>,
}

impl Finder<'_> {
    fn add(&mut self, place: Range<usize>, line: usize, change: Change) {
        let Some(function) = &self.function else { return };
        let words: Vec<&str> = self.text[place.clone()].split_whitespace().collect();
        let mut source: String = words.join(" ").chars().take(70).collect();
        source = source.trim_end().to_owned();
        let what = match &change {
            Change::Operator { old, new, .. } => format!("`{source}`: {old} becomes {new}"),
            Change::WithoutNot(_) => format!("`{source}`: without !"),
            Change::WithoutStatement => format!("without `{source}`"),
            Change::Returns(value) => format!("returns {value}"),
        };
        let name = format!("{} {function}: {what}", self.file);
        self.found.push(Mutant { file: self.file.to_owned(), place, line, change, name });
    }

    fn function(&mut self, name: &str, output: &ReturnType, block: &Block, visit: impl FnOnce(&mut Self)) {
        let name = if self.owner.is_empty() { name.to_owned() } else { format!("{}::{name}", self.owner) };
        let outer = self.function.replace(name);
        if let ReturnType::Type(_, of) = output
            && matches!(&**of, Type::Path(path) if path.path.is_ident("bool"))
        {
            let open = block.brace_token.span.open();
            let at = open.byte_range().end;
            for value in [true, false] {
                self.add(at..at, open.start().line, Change::Returns(value));
            }
        }
        visit(self);
        self.function = outer;
    }
}

/// Returns whether the attributes mark test-only code.
fn is_test(attributes: &[Attribute]) -> bool {
    attributes.iter().any(|attribute| {
        let list = attribute.meta.require_list().map(|list| list.tokens.to_string()).unwrap_or_default();
        attribute.path().is_ident("test") || attribute.path().is_ident("cfg") && list.contains("test")
    })
}

fn is_let(expression: &Expr) -> bool {
    match expression {
        Expr::Let(_) => true,
        Expr::Binary(binary) => is_let(&binary.left) || is_let(&binary.right),
        _ => false,
    }
}

fn operators(operator: &BinOp) -> Option<(&'static str, &'static str)> {
    Some(match operator {
        BinOp::Lt(_) => ("<", "<="),
        BinOp::Le(_) => ("<=", "<"),
        BinOp::Gt(_) => (">", ">="),
        BinOp::Ge(_) => (">=", ">"),
        BinOp::Eq(_) => ("==", "!="),
        BinOp::Ne(_) => ("!=", "=="),
        BinOp::And(_) => ("&&", "||"),
        BinOp::Or(_) => ("||", "&&"),
        BinOp::Add(_) => ("+", "-"),
        BinOp::Sub(_) => ("-", "+"),
        BinOp::Mul(_) => ("*", "/"),
        BinOp::Div(_) => ("/", "*"),
        _ => return None,
    })
}

impl<'ast> Visit<'ast> for Finder<'_> {
    fn visit_item(&mut self, item: &'ast Item) {
        let attributes: &[Attribute] = match item {
            Item::Fn(item) => &item.attrs,
            Item::Impl(item) => &item.attrs,
            Item::Mod(item) => &item.attrs,
            Item::Trait(item) => &item.attrs,
            // Other items contain no runtime code.
            _ => return,
        };
        if !is_test(attributes) {
            visit::visit_item(self, item);
        }
    }

    fn visit_item_impl(&mut self, item: &'ast ItemImpl) {
        let of = item.trait_.as_ref().and_then(|(path, _)| path.segments.last());
        if of.is_some_and(|name| name.ident == "Debug" || name.ident == "Display") {
            return;
        }
        let owner = match &*item.self_ty {
            Type::Path(path) => path.path.segments.last().map(|name| name.ident.to_string()),
            _ => None,
        };
        let outer = std::mem::replace(&mut self.owner, owner.unwrap_or_default());
        visit::visit_item_impl(self, item);
        self.owner = outer;
    }

    fn visit_item_fn(&mut self, item: &'ast ItemFn) {
        if item.sig.constness.is_none() {
            self.function(&item.sig.ident.to_string(), &item.sig.output, &item.block, |finder| {
                visit::visit_item_fn(finder, item);
            });
        }
    }

    fn visit_impl_item_fn(&mut self, item: &'ast ImplItemFn) {
        if item.sig.constness.is_none() && !is_test(&item.attrs) {
            self.function(&item.sig.ident.to_string(), &item.sig.output, &item.block, |finder| {
                visit::visit_impl_item_fn(finder, item);
            });
        }
    }

    fn visit_stmt(&mut self, statement: &'ast Stmt) {
        let span = statement.span();
        let place = span.byte_range();
        if let Stmt::Expr(expression, Some(_)) = statement {
            let inner = match expression {
                Expr::Try(tried) => &tried.expr,
                other => other,
            };
            let assigns = matches!(inner, Expr::Binary(binary) if operators(&binary.op).is_none());
            if assigns || matches!(inner, Expr::MethodCall(_) | Expr::Call(_) | Expr::Assign(_)) {
                self.add(place, span.start().line, Change::WithoutStatement);
            }
        }
        visit::visit_stmt(self, statement);
    }

    fn visit_expr(&mut self, expression: &'ast Expr) {
        let span = expression.span();
        let place = span.byte_range();
        match expression {
            Expr::Binary(binary) if !is_let(expression) => {
                if let Some((old, new)) = operators(&binary.op) {
                    let (left, right) = (binary.left.span().byte_range(), binary.right.span().byte_range());
                    self.add(place, span.start().line, Change::Operator { left, right, old, new });
                }
            }
            Expr::Unary(unary) if matches!(unary.op, UnOp::Not(_)) => {
                let operand = unary.expr.span().byte_range();
                self.add(place, span.start().line, Change::WithoutNot(operand));
            }
            _ => {}
        }
        visit::visit_expr(self, expression);
    }

    // Expressions in types and patterns, such as array lengths, are constants.
    fn visit_type(&mut self, _: &'ast Type) {}
    fn visit_pat(&mut self, _: &'ast syn::Pat) {}
}
