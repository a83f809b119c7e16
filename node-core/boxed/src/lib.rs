//! Attributes that decide which crate compiles a function. They shorten builds:
//! docs/decisions/0014-build-times.md.

use proc_macro::TokenStream;
use quote::ToTokens;
use syn::{
    ItemFn, Lifetime, Receiver, ReceiverKind, ReturnType, Type, TypeReference, parse_macro_input,
    parse_quote,
    visit_mut::{self, VisitMut},
};

/// Makes an `async fn` return a boxed future that is `Send`. Its body is then compiled once, in its own crate, and
/// not again in each crate that awaits it.
///
/// All borrowed arguments share one lifetime, so the function needs no `where` clause. With such a clause, as the
/// crate `async-recursion` writes it, rustc proves `Send` for all of a node's types anew.
///
/// ```
/// #[tako_boxed::boxed]
/// async fn longer(one: &str, other: &str) -> usize {
///     one.len().max(other.len())
/// }
/// let _: std::pin::Pin<Box<dyn Future<Output = usize> + Send>> = longer("a", "bc");
/// ```
#[proc_macro_attribute]
pub fn boxed(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    let (signature, body) = (&mut function.sig, &function.block);
    if signature.asyncness.take().is_none() {
        return syn::Error::new_spanned(signature, "#[boxed] needs an async fn")
            .into_compile_error()
            .into();
    }
    let mut borrows = Borrows { lifetime: parse_quote!('boxed), is_used: false };
    signature.inputs.iter_mut().for_each(|input| borrows.visit_fn_arg_mut(input));
    borrows.visit_return_type_mut(&mut signature.output);
    let lifetime = if borrows.is_used { borrows.lifetime } else { parse_quote!('static) };
    if borrows.is_used {
        signature.generics.params.insert(0, parse_quote!(#lifetime));
    }
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    signature.output = parse_quote! {
        -> ::std::pin::Pin<Box<dyn ::std::future::Future<Output = #output> + Send + #lifetime>>
    };
    function.block = parse_quote!({ Box::pin(async move #body) });
    function.into_token_stream().into()
}

/// Marks a function that requests do not wait for. The crate that calls it compiles it, with the generic code and
/// the futures that it uses. For the program that is the crate `tako`, which is not optimized.
///
/// This saves nothing if an ordinary function of an optimized crate calls it.
#[proc_macro_attribute]
pub fn rare(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut function = parse_macro_input!(item as ItemFn);
    function.attrs.push(parse_quote!(#[inline]));
    function.into_token_stream().into()
}

/// Gives every elided lifetime the same name.
struct Borrows {
    lifetime: Lifetime,
    is_used: bool,
}

impl Borrows {
    fn name(&mut self) -> Lifetime {
        self.is_used = true;
        self.lifetime.clone()
    }
}

impl VisitMut for Borrows {
    fn visit_receiver_mut(&mut self, receiver: &mut Receiver) {
        if let ReceiverKind::Reference(_, lifetime @ None, _) = &mut receiver.kind {
            *lifetime = Some(self.name());
        }
        visit_mut::visit_receiver_mut(self, receiver);
    }

    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.get_or_insert_with(|| self.name());
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.name();
        }
    }
}
