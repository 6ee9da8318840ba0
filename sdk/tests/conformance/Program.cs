// The conformance program for .NET: one command on each line of input, one reply for each.
// It returns at the end of the input without disposing anything.

using System.Diagnostics;
using System.Globalization;
using System.Text;
using Trine;

using var input = new StreamReader(Console.OpenStandardInput());
var running = new CancellationTokenSource();
while (input.ReadLine()?.Split('\t') is { } words)
{
    switch (words[0])
    {
        case "cancel":
            running.Cancel();
            break;
        case "ping":
            Commands.Print("pong");
            break;
        default:
            running = new CancellationTokenSource();
            _ = Commands.ReplyAsync(words, running.Token);
            break;
    }
}

internal sealed class Commands : IProgress<QueuePosition>
{
    private static readonly TextWriter Output =
        TextWriter.Synchronized(new StreamWriter(Console.OpenStandardOutput()) { AutoFlush = true });
    private static TrineClient? s_client;
    private static SeatCollection? s_seats;

    private static Local Local { get; set; } = new();

    private static TrineClient Client => s_client!;

    private static Seat Seat => s_seats![0];

    public static void Print(params object[] fields) => Output.Write(string.Join('\t', fields) + '\n');

    public static async Task ReplyAsync(string[] words, CancellationToken token)
    {
        try
        {
            Print(["ok", .. await RunAsync(words, token)]);
        }
        catch (Exception failure)
        {
            var (reason, code) = failure switch
            {
                ArgumentException => ("INVALID", "INVALID"),
                OperationCanceledException or ObjectDisposedException => ("CANCELED", "CANCELED"),
                TrineException error => (error.Reason, error.Code),
                _ => (failure.GetType().Name, ""),
            };
            Print("error", reason, code, failure.Message.Replace('\r', ' ').Replace('\n', ' '));
        }
    }

    public void Report(QueuePosition value) => Print("queued", value.Position, value.Length);

    private static async Task<IEnumerable<object>> RunAsync(string[] words, CancellationToken token)
    {
        switch (words)
        {
            case ["client", .. var options]:
                s_client = new TrineClient(options.Aggregate(new TrineOptions(), With));
                return [];
            case ["acquire", var list, .. var options]:
                var products = list.Split(',');
                var request = new SeatRequest(products[0])
                {
                    Also = [.. products.Skip(1).Select(product => new Item(product))],
                    Progress = new Commands(),
                };
                s_seats = await Client.AcquireAllAsync(options.Aggregate(request, With), token);
                Seat.OnLost(loss => Print("lost", loss.Reason, loss.Code));
                return s_seats.Select(seat => seat.Info.Product);
            case ["info"]:
                var info = Seat.Info;
                return [info.Product, info.Count, info.Token, info.FeatureMap, info.FeatureText, info.Borrowed ? 1 : 0];
            case ["labels", var name]:
                return [Seat.Info.Licensee, Seat.Info.CustomFields[name], $"{Seat.Info.ValidThrough:yyyy-MM-dd}"];
            case ["risk"]:
                return [Seat.Info.Risk ?? "", Seat.Info.RiskCode ?? ""];
            case ["pin", var root]:
                Local = Local with { VendorRoots = [.. Local.VendorRoots ?? [], File.ReadAllBytes(root)] };
                return [];
            case ["log"]:
                TrineLog.Source.Switch.Level = SourceLevels.Verbose;
                TrineLog.Source.Listeners.Add(new Log());
                return [];
            case ["check"]:
                Seat.Check();
                return [];
            case ["activity"]:
                Seat.ReportActivity();
                return [];
            case ["forget"]:
                (s_client, s_seats) = (null, null);
                GC.Collect();
                GC.WaitForPendingFinalizers();
                return [];
            case ["verify", var root, var product]:
                return [Offline.VerifyProof(Seat.Info.GetProof(), File.ReadAllBytes(root), product).Token];
            case ["open", var file, var output]:
                await using (Stream plain = await Seat.OpenAsync(file, token), copy = File.Create(output))
                {
                    await plain.CopyToAsync(copy, token);
                }
                return [];
            case ["call", var function, var text, .. var portal]:
                var bytes = Encoding.UTF8.GetBytes(text);
                return [Encoding.UTF8.GetString(await Seat.CallAsync(function, bytes, portal.FirstOrDefault(), token))];
            case ["consume", var product, var units, .. var id]:
                return [await Client.ConsumeAsync(product, Number(units), id.FirstOrDefault(), token)];
            case ["products"]:
                return (await Client.GetProductsAsync(token)).Select(it => $"{it.Name}={(ulong)(it.SeatsTotal ?? -1)}");
            case ["holders", var product]:
                return (await Client.GetHoldersAsync(product, token)).Select(it => it.User);
            case ["borrowed", var root, var product]:
                return [Offline.CheckBorrowed(product, File.ReadAllBytes(root)).Count];
            case ["request", var root, var output]:
                File.WriteAllBytes(output, await Local.RequestAsync(File.ReadAllBytes(root), token));
                return [];
            case ["receipt", var product, var output]:
                File.WriteAllBytes(output, await Local.DeactivateOfflineAsync(product, token));
                return [];
            case ["licenses"]:
                return (await Local.GetLicensesAsync(token)).Select(it => it.Product);
            case ["problems"]:
                return (await Local.GetLicensesAsync(token)).Select(it => $"{it.Reason}/{it.Code}");
            case ["bench", var product, var rounds]:
                List<object> micros = [];
                while (micros.Count < Number(rounds))
                {
                    var start = Stopwatch.StartNew();
                    using var seat = await Client.AcquireAsync(product, token);
                    micros.Add(start.Elapsed.Ticks / 10);
                }
                return micros;
            default:
                await Start(words, token);
                return [];
        }
    }

    private static Task Start(string[] words, CancellationToken token) => words switch
    {
        ["close"] => Task.Run(Client.Dispose, token),
        ["wait-usable"] => Seat.WaitUsableAsync(token),
        ["release"] => Task.WhenAll(s_seats!.Select(seat => seat.ReleaseAsync())),
        ["borrow", var product, var period, var features] =>
            Client.BorrowAsync(new(product) { Features = (uint)Number(features) }, Millis(period), token),
        ["extend", var product, var period] => Client.ExtendBorrowedAsync(product, Millis(period), token),
        ["return", var product] => Client.ReturnBorrowedAsync(product, token),
        ["activate", var portal, var ticket] => (Local with { Portal = portal }).ActivateAsync(ticket, token),
        ["trial", var portal, var product, var email] => new Local(portal).StartTrialAsync(product, email, token),
        ["replace", var portal, var ticket] => new Local(portal).ReplaceMachineAsync(ticket, null, token),
        ["sync"] => Local.SyncAsync(null, token),
        ["deactivate", var product] => Local.DeactivateAsync(product, token),
        ["install", var file] => Local.InstallAsync(File.ReadAllBytes(file), token),
        ["sign-in", var portal, var ticket] => new Local(portal).SignInAsync(ticket, token),
        ["sign-in", var portal] => new Local(portal).SignInAsync(it => Print("approve", it.Url, it.Code), token),
        ["join", var code, .. var all] => new Local().JoinAsync(code, all.Length > 0, token),
        ["sign-out", var portal] => new Local(portal).SignOutAsync(token),
        _ => throw new NotSupportedException(words[0]),
    };

    private static TrineOptions With(TrineOptions options, string option) => option.Split('=', 2) switch
    {
        ["root", var file] => options with { VendorRoots = [File.ReadAllBytes(file)] },
        ["timeout", var value] => options with { Timeout = Millis(value) },
        ["user", var value] => options with { User = value },
        ["discover", _] => options with { Discover = true },
        ["auto_sync", var value] => options with { AutoSync = value == "1" },
        _ => throw new NotSupportedException(option),
    };

    private static SeatRequest With(SeatRequest request, string option) => option.Split('=', 2) switch
    {
        ["wait", var value] => request with { Wait = Millis(value) },
        ["ttl", var value] => request with { Ttl = Millis(value) },
        ["count", var value] => request with { Count = (int)Number(value) },
        ["version", var value] => request with { Version = value },
        ["or", var value] => request with { Alternatives = [.. request.Alternatives, new(value)] },
        ["features", var value] => request with { Features = (uint)Number(value) },
        ["others", var value] => request with
        {
            Also = [.. request.Also.Select(it => it with { Features = (uint)Number(value) })],
            Alternatives = [.. request.Alternatives.Select(it => it with { Features = (uint)Number(value) })],
        },
        ["pause", var value] => request with { PauseLimit = Millis(value) },
        ["reacquire", _] => request with { Reacquire = true },
        _ => throw new NotSupportedException(option),
    };

    private static long Number(string text) => long.Parse(text, CultureInfo.InvariantCulture);

    private static TimeSpan Millis(string text) => TimeSpan.FromMilliseconds(Number(text));

    private sealed class Log : DefaultTraceListener
    {
        public override void TraceEvent(
            TraceEventCache? eventCache, string source, TraceEventType eventType, int id, string? message) =>
            Print("log", eventType, message ?? "");
    }
}
