//! Implements gRPC services without large futures in their trait methods.

/// Implements methods of a tonic service by calling the inherent `async fn` of the same name.
///
/// tonic's signatures have lifetime bounds, under which rustc cannot cache trait proofs. It would prove `Send` again for each
/// method, through all the futures below it. Here a function without bounds boxes the future instead.
///
/// ```text
/// impl JobService for JobApi {
///     grpc_methods! {
///         JobApi:
///         fn get_job(v1::GetJobRequest) -> v1::GetJobResponse;
///     }
/// }
/// ```
#[macro_export]
macro_rules! grpc_methods {
    ($service:ty: $(fn $method:ident($request:ty) -> $response:ty;)*) => {$(
        fn $method<'service, 'call>(
            &'service self,
            request: ::tonic::Request<$request>,
        ) -> $crate::grpc::ResponseFuture<'call, $response>
        where
            'service: 'call,
            Self: 'call,
        {
            fn boxed(
                service: &$service,
                request: ::tonic::Request<$request>,
            ) -> $crate::grpc::ResponseFuture<'_, $response> {
                Box::pin(<$service>::$method(service, request))
            }
            boxed(self, request)
        }
    )*};
}

/// What a method of a tonic service returns.
pub type ResponseFuture<'a, T> =
    futures::future::BoxFuture<'a, Result<tonic::Response<T>, tonic::Status>>;
